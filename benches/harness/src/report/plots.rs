//! Plots, as SVG within the page.

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

use super::{Report, Timeline, short, span};
use crate::Fault;
use crate::rounds::Measurement;
use crate::statistics::{Interval, interval};

const SIZE: (u32, u32) = (480, 320);
const FONT: (&str, u32) = ("sans-serif", 15);

/// The Okabe-Ito palette, which is safe for color-blind readers.
const COLORS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(90, 90, 90),
    RGBColor(150, 120, 0),
];

/// A plot and its legend of names and CSS colors.
pub(super) struct Plot {
    pub(super) svg: String,
    pub(super) legend: Vec<(String, String)>,
}

/// One named line.
struct Line {
    name: String,
    points: Vec<(f64, f64)>,
    /// The intervals of the points that have one, by x.
    intervals: Vec<(f64, Interval)>,
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Pairs per second over tasks, one line per contender, cluster and mode.
pub(super) fn throughput(report: &Report, scene: &str) -> Result<Option<Plot>, Fault> {
    let lines = lines(
        report
            .measurements
            .iter()
            .filter(|m| m.about.scene == scene),
    );
    let axes = Axes {
        x: "concurrent tasks",
        x_label: short,
        y: "locks per second",
        is_y_log: true,
    };
    draw(lines, &axes, None)
}

/// Plots the cumulative distribution of acquire latency.
pub(super) fn latency(report: &Report, scene: &str, tasks: usize) -> Result<Option<Plot>, Fault> {
    let of_tasks = report
        .measurements
        .iter()
        .filter(|m| m.about.scene == scene && m.tasks == tasks);
    let lines = of_tasks
        .map(|m| Line {
            name: match m.load.as_str() {
                "closed" => name(m),
                load => format!("{}, {load}", name(m)),
            },
            intervals: Vec::new(),
            points: m
                .cdf
                .iter()
                .map(|(us, share)| (us.max(1.0), *share))
                .collect(),
        })
        .collect();
    let axes = Axes {
        x: "acquire latency",
        x_label: span,
        y: "share of acquires",
        is_y_log: false,
    };
    draw(lines, &axes, Some(1.0))
}

/// Plots the share of the keys that can be locked while a node dies.
pub(super) fn loss(timelines: &[Timeline]) -> Result<Option<Plot>, Fault> {
    let Some(first) = timelines.first() else {
        return Ok(None);
    };
    let of = |timeline: &Timeline| Line {
        name: timeline.name.clone(),
        points: timeline
            .available
            .iter()
            .map(|&(at, share)| (at, 100.0 * share))
            .collect(),
        intervals: Vec::new(),
    };
    let lines: Vec<Line> = timelines.iter().map(of).collect();
    let highest = highest(&lines) * 1.15;
    let end = first.points.last().map_or(1.0, |(at, _)| *at);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = chart(&area, 0.0..end, 0.0..highest)?;
        mesh(&mut chart, ("seconds", short), "% of keys available")?;
        let death = [(first.dies_s, 0.0), (first.dies_s, highest)];
        chart.draw_series(LineSeries::new(death, BLACK.mix(0.5)))?;
        draw_lines(&mut chart, &lines)?;
        area.present()?;
    }
    let mut legend = legend(&lines);
    legend.push(("a node is killed".to_owned(), "#888".to_owned()));
    Ok(Some(Plot { svg, legend }))
}

/// One line per contender and cluster, in the order of their first appearance.
fn lines<'m>(measurements: impl Iterator<Item = &'m Measurement>) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for measurement in measurements {
        let name = name(measurement);
        let point = (measurement.tasks as f64, measurement.pairs_per_s);
        let interval = interval(&measurement.throughput()).map(|interval| (point.0, interval));
        match lines.iter_mut().find(|line| line.name == name) {
            Some(line) => {
                line.points.push(point);
                line.intervals.extend(interval);
            }
            None => lines.push(Line {
                name,
                points: vec![point],
                intervals: interval.into_iter().collect(),
            }),
        }
    }
    lines
}

fn name(measurement: &Measurement) -> String {
    let about = &measurement.about;
    match about.nodes {
        1 => format!("{}, 1 node", about.contender),
        nodes => format!("{}, {nodes} nodes", about.contender),
    }
}

struct Axes {
    x: &'static str,
    x_label: fn(f64) -> String,
    y: &'static str,
    is_y_log: bool,
}

/// Lines over a logarithmic x axis.
fn draw(lines: Vec<Line>, axes: &Axes, top: Option<f64>) -> Result<Option<Plot>, Fault> {
    let lines: Vec<Line> = lines
        .into_iter()
        .filter(|line| !line.points.is_empty())
        .collect();
    let xs = || {
        lines
            .iter()
            .flat_map(|line| line.points.iter().map(|(x, _)| *x))
    };
    let ys = || {
        lines
            .iter()
            .flat_map(|line| line.points.iter().map(|(_, y)| *y))
    };
    let low = xs().fold(f64::MAX, f64::min).max(0.1);
    let high = xs().fold(0.0, f64::max);
    if high <= low {
        return Ok(None);
    }
    let highest = top.unwrap_or_else(|| highest(&lines) * 1.3);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        // Only powers of ten are labeled, so the axis spans at least two.
        let decade = 10_f64.powf(low.log10().floor());
        let x = (decade..high.max(10.0 * decade)).log_scale();
        if axes.is_y_log {
            let lowest = ys().fold(f64::MAX, f64::min).max(1.0) * 0.7;
            let mut chart = chart(&area, x, (lowest..highest).log_scale())?;
            mesh(&mut chart, (axes.x, axes.x_label), axes.y)?;
            draw_lines(&mut chart, &lines)?;
        } else {
            let mut chart = chart(&area, x, 0.0..highest)?;
            mesh(&mut chart, (axes.x, axes.x_label), axes.y)?;
            draw_lines(&mut chart, &lines)?;
        }
        area.present()?;
    }
    let legend = legend(&lines);
    Ok(Some(Plot { svg, legend }))
}

fn legend(lines: &[Line]) -> Vec<(String, String)> {
    let lines = lines.iter().enumerate();
    lines
        .map(|(index, line)| (line.name.clone(), css(index)))
        .collect()
}

/// The color of line `index`.
pub(super) fn css(index: usize) -> String {
    let RGBColor(red, green, blue) = COLORS[index % COLORS.len()];
    format!("rgb({red},{green},{blue})")
}

fn highest(lines: &[Line]) -> f64 {
    let ys = lines
        .iter()
        .flat_map(|line| line.points.iter().map(|(_, y)| *y));
    ys.fold(1.0, f64::max)
}

type Chart<'a, 'b, X, Y> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<X, Y>>;

fn chart<'a, 'b, X, Y>(
    area: &'a Area<'b>,
    x: X,
    y: Y,
) -> Result<Chart<'a, 'b, X::CoordDescType, Y::CoordDescType>, Fault>
where
    X: AsRangedCoord<Value = f64>,
    Y: AsRangedCoord<Value = f64>,
{
    let mut builder = ChartBuilder::on(area);
    builder
        .margin(12)
        .x_label_area_size(42)
        .y_label_area_size(56);
    Ok(builder.build_cartesian_2d(x, y)?)
}

fn mesh<X, Y>(
    chart: &mut Chart<'_, '_, X, Y>,
    (x, label): (&str, fn(f64) -> String),
    y: &str,
) -> Result<(), Fault>
where
    X: Ranged<ValueType = f64> + ValueFormatter<f64>,
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    Ok(chart
        .configure_mesh()
        .bold_line_style(BLACK.mix(0.12))
        .light_line_style(TRANSPARENT)
        .x_label_formatter(&|x| label(*x))
        .y_label_formatter(&|y| short(*y))
        .x_labels(6)
        .y_labels(6)
        .x_desc(x)
        .y_desc(y)
        .label_style(FONT)
        .draw()?)
}

fn draw_lines<'a, 'b: 'a, X, Y>(
    chart: &mut Chart<'a, 'b, X, Y>,
    lines: &[Line],
) -> Result<(), Fault>
where
    X: Ranged<ValueType = f64> + ValueFormatter<f64>,
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    for (index, line) in lines.iter().enumerate() {
        let style = COLORS[index % COLORS.len()].stroke_width(2);
        let points = line.points.iter().copied();
        chart.draw_series(LineSeries::new(points.clone(), style).point_size(0))?;
        let bar =
            |&(x, ends): &(f64, Interval)| PathElement::new([(x, ends.low), (x, ends.high)], style);
        chart.draw_series(line.intervals.iter().map(bar))?;
        // Mark individual points only on sparse lines.
        if line.points.len() <= 8 {
            chart.draw_series(points.map(|point| Circle::new(point, 3, style.filled())))?;
        }
    }
    Ok(())
}
