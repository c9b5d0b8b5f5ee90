//! The scale plot as a standalone SVG. The image has its own background, legend and caption, so
//! it can be shown on any page, light or dark.

use std::fmt::{self, Write as _};

use super::{Point, Scale};
use crate::report::plots::css;
use crate::report::short;
use crate::statistics::interval;

const WIDTH: u32 = 760;
const HEIGHT: u32 = 430;

/// The edges of the plot area, in pixels.
const LEFT: f64 = 68.0;
const RIGHT: f64 = 630.0;
const TOP: f64 = 108.0;
const BOTTOM: f64 = 372.0;

const LEGEND_Y: f64 = 82.0;
const LEGEND_SPACING: f64 = 135.0;

const LINE_HEIGHT: f64 = 15.0;
const MAX_GRID_STEPS: f64 = 6.0;

const FAINT: &str = r##"fill="#555""##;
const DASHED: &str = r##"stroke="#999" stroke-width="1.5" stroke-dasharray="5 4""##;

impl Scale {
    pub(in crate::report) fn svg(&self) -> Result<String, fmt::Error> {
        let nodes = self
            .points
            .iter()
            .map(|point| point.nodes)
            .fold(2, usize::max);
        let baseline = self.points[0].pairs_per_s;
        let linear = baseline * nodes as f64;
        let values = self
            .points
            .iter()
            .flat_map(|point| point.rounds.iter().copied());
        let mut canvas = Canvas::new(nodes, values.fold(linear, f64::max));
        canvas.heading(self.title(), &self.caption())?;
        canvas.axes()?;
        canvas.line(&[canvas.at(1, baseline), canvas.at(nodes, linear)], DASHED)?;
        for (index, points) in self.series().enumerate() {
            let speedup = points.last().and_then(|last| self.speedup(last).figure);
            canvas.series(self, index, points, speedup)?;
        }
        canvas.legend(self.series().count(), "linear scaling", DASHED)?;
        let warnings = [
            cfg!(debug_assertions).then_some("Debug build."),
            self.warning().map(|_| "Hollow points are invalid."),
        ];
        let warnings: Vec<&str> = warnings.into_iter().flatten().collect();
        if !warnings.is_empty() {
            canvas.text(
                (24.0, BOTTOM + 44.0),
                r##"fill="#c4280c""##,
                &warnings.join(" "),
            )?;
        }
        Ok(canvas.svg + "</svg>\n")
    }
}

struct Canvas {
    svg: String,
    nodes: usize,
    /// The distance between grid lines, in locks per second.
    step: f64,
    steps: u32,
    /// The baseline of the last speedup label. Labels are placed from top to bottom.
    label_y: f64,
}

impl Canvas {
    fn new(nodes: usize, highest: f64) -> Self {
        let min_step = (highest / MAX_GRID_STEPS).max(1.0);
        let magnitude = 10_f64.powf(min_step.log10().floor());
        let mut factors = [1.0, 2.0, 5.0].into_iter();
        let factor = factors.find(|factor| factor * magnitude >= min_step);
        let step = factor.unwrap_or(10.0) * magnitude;
        Self {
            svg: String::new(),
            nodes,
            step,
            label_y: 0.0,
            steps: (highest / step).ceil().max(1.0) as u32,
        }
    }

    /// Converts a data point to pixels.
    fn at(&self, nodes: usize, pairs_per_s: f64) -> (f64, f64) {
        let x = (nodes - 1) as f64 / (self.nodes - 1) as f64;
        let y = pairs_per_s / (self.step * f64::from(self.steps));
        (LEFT + x * (RIGHT - LEFT), BOTTOM - y * (BOTTOM - TOP))
    }

    fn heading(&mut self, title: &str, caption: &str) -> fmt::Result {
        writeln!(
            self.svg,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{HEIGHT}\" \
             viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" fill=\"#222\" font-size=\"13\" \
             font-family=\"Helvetica, Arial, DejaVu Sans, sans-serif\">\n<title>{title}</title>\n\
             <rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#fff\"/>"
        )?;
        self.text((24.0, 34.0), r#"font-size="18" font-weight="bold""#, title)?;
        self.text((24.0, 56.0), FAINT, caption)
    }

    fn axes(&mut self) -> fmt::Result {
        let [end, middle] =
            ["end", "middle"].map(|anchor| format!(r#"{FAINT} text-anchor="{anchor}""#));
        for index in 0..=self.steps {
            let value = self.step * f64::from(index);
            let (_, y) = self.at(1, value);
            self.line(&[(LEFT, y), (RIGHT, y)], r##"stroke="#e2e2e2""##)?;
            self.text((LEFT - 12.0, y + 4.0), &end, &short(value))?;
        }
        for nodes in 1..=self.nodes {
            let (x, y) = self.at(nodes, 0.0);
            self.text((x, y + 22.0), &middle, &nodes.to_string())?;
        }
        self.text((LEFT.midpoint(RIGHT), BOTTOM + 44.0), &middle, "nodes")
    }

    fn series(
        &mut self,
        scale: &Scale,
        index: usize,
        points: &[Point],
        speedup: Option<f64>,
    ) -> fmt::Result {
        let color = css(index);
        let stroke = format!(r#"stroke="{color}" stroke-width="2.5""#);
        let pixels = points
            .iter()
            .map(|point| self.at(point.nodes, point.pairs_per_s));
        let pixels: Vec<_> = pixels.collect();
        self.line(&pixels, &stroke)?;
        for (point, (x, y)) in points.iter().zip(&pixels) {
            if let Some(ends) = interval(&point.rounds) {
                let [low, high] = [ends.low, ends.high].map(|end| self.at(point.nodes, end).1);
                let bar = [
                    (x - 6.0, low),
                    (x + 6.0, low),
                    (*x, low),
                    (*x, high),
                    (x - 6.0, high),
                    (x + 6.0, high),
                ];
                self.line(&bar, &format!(r#"stroke="{color}""#))?;
            }
            let fill = scale.defect(point).map_or(color.as_str(), |_| "#fff");
            writeln!(
                self.svg,
                r#"<circle cx="{x:.1}" cy="{y:.1}" r="4" fill="{fill}" {stroke}/>"#
            )?;
        }
        if let (Some(speedup), Some((x, y))) = (speedup, pixels.last()) {
            self.label_y = (y + 4.0).max(self.label_y + LINE_HEIGHT);
            let style = format!(r#"fill="{color}" font-weight="bold""#);
            self.text(
                (x + 12.0, self.label_y),
                &style,
                &format!("{speedup:.1}× one node"),
            )?;
        }
        self.legend(index, &points[0].mode(), &stroke)
    }

    fn legend(&mut self, index: usize, name: &str, stroke: &str) -> fmt::Result {
        let x = LEFT + LEGEND_SPACING * index as f64;
        self.line(&[(x, LEGEND_Y), (x + 23.0, LEGEND_Y)], stroke)?;
        self.text((x + 30.0, LEGEND_Y + 4.0), FAINT, name)
    }

    fn line(&mut self, pixels: &[(f64, f64)], style: &str) -> fmt::Result {
        let points = pixels.iter().map(|(x, y)| format!("{x:.1},{y:.1}"));
        let points = points.collect::<Vec<_>>().join(" ");
        writeln!(
            self.svg,
            r#"<polyline points="{points}" fill="none" {style}/>"#
        )
    }

    /// `text` is not escaped: the plot shows only constants and numbers.
    fn text(&mut self, (x, y): (f64, f64), style: &str, text: &str) -> fmt::Result {
        writeln!(
            self.svg,
            r#"<text x="{x:.1}" y="{y:.1}" {style}>{text}</text>"#
        )
    }
}
