//! Draws the ring as an SVG circle, with arcs colored by owner.
//!
//! Written by hand: plotters cannot draw arcs.

use std::collections::BTreeSet;
use std::f64::consts::TAU;
use std::fmt::Write as _;

use ringlock_ring::{NodeIndex, Ring, fraction};

const WIDTH: u32 = 720;
pub(crate) const CENTER: f64 = 260.0;
const RADIUS: f64 = 220.0;
pub(crate) const STROKE: u32 = 44;
/// The minimum length of a drawn arc, in turns. Rounding would make a shorter arc's direction
/// ambiguous.
const MIN_ARC_TURNS: f64 = 1e-5;
const LEGEND_X: u32 = 540;
const LINE: usize = 22;

/// Draws the ring, clockwise from the top, with a legend.
pub(super) fn svg(ring: &Ring) -> String {
    let height = (2.0 * CENTER).max((LINE * (ring.len() + 3)) as f64);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
         <g fill=\"none\" stroke-width=\"{STROKE}\">\n"
    );
    for (index, outline) in outlines(ring, &BTreeSet::new()).iter().enumerate() {
        let color = color(index);
        let _ = writeln!(svg, "<path d=\"{outline}\" stroke=\"{color}\"/>");
    }
    svg += "</g>\n";
    let middle = format!("{} points, {}", ring.segments(), ring.format());
    let _ = writeln!(
        svg,
        "<text x=\"{CENTER}\" y=\"{CENTER}\" text-anchor=\"middle\">{middle}</text>"
    );
    let shares = ring.shares();
    for (index, (member, share)) in ring.members().iter().zip(shares).enumerate() {
        let y = LINE * (index + 2);
        let _ = writeln!(
            svg,
            "<rect x=\"{LEGEND_X}\" y=\"{}\" width=\"14\" height=\"14\" fill=\"{}\"/>\
             <text x=\"{}\" y=\"{y}\">{} {:.2} %</text>",
            y - 12,
            color(index),
            LEGEND_X + 22,
            escaped(member.name()),
            fraction(share) * 100.0
        );
    }
    svg + "</svg>\n"
}

/// A range of the ring with one owner.
struct Arc {
    owner: NodeIndex,
    /// The start angle, in turns.
    start: f64,
    turns: f64,
}

/// Merges adjacent arcs with the same owner. The members that are `out` own none.
fn arcs(ring: &Ring, out: &BTreeSet<String>) -> Vec<Arc> {
    let owners = ring.replica_sets(1).ok().map(|it| it.avoiding(out));
    let mut arcs: Vec<Arc> = Vec::new();
    for (segment, home, range) in ring.arcs() {
        let owner = owners.as_ref().map_or(home, |it| it.of_segment(segment)[0]);
        let turns = fraction(range.width());
        match arcs.last_mut() {
            Some(last) if last.owner == owner => last.turns += turns,
            _ => arcs.push(Arc {
                owner,
                start: fraction(range.after.into()),
                turns,
            }),
        }
    }
    arcs
}

/// Returns each member's arcs as SVG path data around ([`CENTER`], [`CENTER`]).
pub(crate) fn outlines(ring: &Ring, out: &BTreeSet<String>) -> Vec<String> {
    let mut outlines = vec![String::new(); ring.len()];
    for arc in arcs(ring, out)
        .iter()
        .filter(|arc| arc.turns > MIN_ARC_TURNS)
    {
        let outline = &mut outlines[arc.owner.get()];
        let point = |turns: f64| {
            let (sin, cos) = (turns * TAU).sin_cos();
            (CENTER + RADIUS * sin, CENTER - RADIUS * cos)
        };
        let (x, y) = point(arc.start);
        let _ = write!(outline, "M{x:.4} {y:.4}");
        // Split a long arc in two: an arc that ends where it begins would not be drawn.
        let ends = if arc.turns > 0.5 {
            &[0.5, 1.0][..]
        } else {
            &[1.0]
        };
        for part in ends {
            let (x, y) = point(arc.start + part * arc.turns);
            let _ = write!(outline, "A{RADIUS} {RADIUS} 0 0 1 {x:.4} {y:.4}");
        }
    }
    outlines
}

/// Returns a color from the colorblind-safe Okabe-Ito palette. Further hues are a golden angle
/// apart.
pub(crate) fn color(index: usize) -> String {
    const COLORS: [&str; 7] = [
        "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#5a5a5a",
    ];
    COLORS.get(index).map_or_else(
        || format!("hsl({:.0},60%,45%)", (index as f64 * 137.508) % 360.0),
        |&color| color.into(),
    )
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlock_ring::Member;

    fn ring(names: &[&str]) -> Ring {
        let members = names.iter().map(|&name| Member::new(name));
        Ring::builder().members(members).build().unwrap()
    }

    #[test]
    fn the_arcs_go_once_around() {
        let arcs = arcs(&ring(&["a", "b", "c"]), &BTreeSet::new());
        let turns: f64 = arcs.iter().map(|arc| arc.turns).sum();
        assert!((turns - 1.0).abs() < 1e-9, "{turns}");
        assert!(arcs.windows(2).all(|pair| pair[0].owner != pair[1].owner));
    }

    #[test]
    fn one_node_has_the_whole_circle_and_names_are_escaped() {
        let ring = ring(&["<a&b"]);
        let outline = &outlines(&ring, &BTreeSet::new())[0];
        let halves: Vec<&str> = outline.split('A').skip(1).collect();
        assert_eq!(halves.len(), 2, "{outline}");
        assert_ne!(halves[0], halves[1], "{outline}");
        let svg = svg(&ring);
        assert!(svg.contains("&lt;a&amp;b 100.00 %"), "{svg}");
    }
}
