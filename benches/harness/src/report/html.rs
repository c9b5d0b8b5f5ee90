//! The report as one self-contained page.

use std::fmt::Write as _;

use super::table::Table;
use super::{Report, modes, overview, plots, table};
use crate::{Fault, control};

const STYLE: &str = "
  :root { color-scheme: light dark; --line: light-dark(#e2e2e2, #3a3a3a); --shade: light-dark(#f6f6f6a0, #262626a0); --ground: light-dark(#fff, #181818);
    --faint: light-dark(#666, #a5a5a5); }
  body { font: 15px/1.5 system-ui, sans-serif; color: light-dark(#222, #e4e4e4); background: var(--ground);
    max-width: 1120px; margin: 1.5rem auto; padding: 0 1rem; }
  h1 { font-size: 1.6rem; margin-bottom: .2rem; } h2 { font-size: 1.15rem; margin-top: 2.2rem; }
  /* The shadow ends where the table does. */
  .wide { overflow-x: auto; background: linear-gradient(to left, var(--ground) 40%, transparent) right / 3rem 100% no-repeat local,
    linear-gradient(to left, var(--faint), transparent) right / .5rem 100% no-repeat scroll; }
  table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums; }
  th, td { padding: .25rem .6rem; border-bottom: 1px solid var(--line); text-align: right; vertical-align: top; }
  th { font-weight: 600; background: var(--shade); } th.l, td.l { text-align: left; }
  td { white-space: nowrap; } td.l { white-space: normal; min-width: 9rem; }
  .fault, .clean, .busy { border-left: 4px solid; padding: .6rem 1rem; }
  .fault { background: light-dark(#fde8e4, #3d1d17); border-color: #c4280c; }
  .busy { background: light-dark(#fdf3d8, #38300f); border-color: #e69f00; }
  .clean { background: light-dark(#e9f6f0, #12322a); border-color: #009e73; }
  .small { color: var(--faint); font-size: .85rem; } code { background: var(--shade); padding: .1rem .3rem; overflow-wrap: anywhere; }
  .answer { font-size: 1.15rem; } .large { display: flex; flex-wrap: wrap; gap: .5rem 3rem; margin: 1rem 0; }
  .large b { display: block; font-size: 2.6rem; line-height: 1.1; }
  .plots { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(100%, 430px), 1fr)); gap: 1rem; }
  .legend { font-size: .8rem; margin: 0 0 .5rem 1rem; } .legend span { margin-right: 1.1em; white-space: nowrap; }
  .legend i { display: inline-block; width: 1.4em; height: .25em; margin-right: .4em; vertical-align: middle; }
  figure { margin: 0; } figcaption { font-weight: 600; margin-bottom: .3rem; } svg { max-width: 100%; height: auto; }
";

pub(super) fn render(report: &Report) -> Result<String, Fault> {
    let mut page = String::new();
    write!(
        page,
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>ringlock bench</title>\n<style>{STYLE}</style>\n<h1>ringlock bench</h1>\n"
    )?;
    if let Some(workload) = &report.workload {
        writeln!(page, "<p>{}</p>", escaped(workload))?;
    }
    modes(report, &mut page)?;
    verdict(report, &mut page)?;
    for table in overview::tables(report) {
        tabulate(&table, &mut page)?;
    }
    scale(report, &mut page)?;
    if let Some(comparisons) = table::comparisons(report) {
        tabulate(&comparisons, &mut page)?;
    }
    for note in report.notes.iter().filter(|note| !is_warning(note)) {
        writeln!(page, "<p class=\"small\">{}</p>", escaped(note))?;
    }
    figures(report, &mut page)?;
    for table in table::details(report) {
        tabulate(&table, &mut page)?;
    }
    machine(report, &mut page)?;
    page.push_str("</html>\n");
    Ok(page)
}

fn machine(report: &Report, page: &mut String) -> std::fmt::Result {
    let machine = &report.machine;
    let plan = &report.plan;
    writeln!(
        page,
        "<p class=\"small\">{} · ringlock {} · {} cores, {} · {} · {}<br><code>{}</code><br>\
         A standard turn lasts {} ms after {} ms of warm-up. Contenders alternate for up to {} rounds, and \
         each ratio compares them round by round, or by their medians. Intervals are 95% confidence intervals \
         for the median; with fewer than six rounds they show the full range instead. Commands, bytes \
         and CPU times are for one lock, with its release. Commands include \
         those in scripts, and client CPU time includes the benchmark itself. Latency percentiles \
         cover the acquire only.</p>",
        escaped(&machine.date),
        machine.version,
        machine.cores,
        escaped(&machine.processor),
        escaped(&machine.servers),
        escaped(&machine.runtime),
        escaped(&machine.command),
        plan.span.as_millis(),
        plan.warm_up.as_millis(),
        plan.rounds,
    )
}

fn verdict(report: &Report, page: &mut String) -> std::fmt::Result {
    let warnings = report.notes.iter().filter(|note| is_warning(note));
    for warning in warnings.chain(&report.warnings()) {
        writeln!(page, "<p class=\"busy\">{}</p>", escaped(warning))?;
    }
    let faults = &report.faults;
    if faults.is_clean() {
        let class = control::check(&report.controls).map_or("fault", |()| "clean");
        let verdict = escaped(&control::verdict(&report.controls));
        return writeln!(page, "<p class=\"{class}\">Result: {verdict}.</p>");
    }
    writeln!(
        page,
        "<p class=\"fault\"><b>{} overlaps, {} out-of-order fencing tokens, {} late \
         releases.</b> First: {}</p>",
        faults.overlaps,
        faults.reversals,
        faults.late_releases,
        escaped(faults.first.as_deref().unwrap_or_default())
    )
}

/// Writes the throughput by cluster size.
fn scale(report: &Report, page: &mut String) -> std::fmt::Result {
    let Some(scale) = &report.scale else {
        return Ok(());
    };
    writeln!(page, "<figure>{}</figure>", scale.svg()?)?;

    tabulate(&scale.table(), page)
}

/// Sharded and quorum mode.
fn modes(report: &Report, page: &mut String) -> std::fmt::Result {
    for verdict in overview::verdicts(report) {
        writeln!(page, "<p class=\"answer\">{}</p>", escaped(&verdict))?;
    }
    let Some(modes) = modes::compared(report) else {
        return Ok(());
    };
    let ([sharded, quorum], replicas) = (&modes.figures, modes.replicas);
    writeln!(
        page,
        "<p class=\"answer\">{}</p>\n<p class=\"large\"><span><b>{sharded}</b> locks/s, sharded</span> \
         <span><b>{quorum}</b> locks/s, quorum of {replicas}</span></p>",
        escaped(&modes.answer)
    )?;
    tabulate(&modes.table, page)
}

/// Returns each plot with its title. A plot without data is `None`.
fn all_plots(report: &Report) -> Result<Vec<(String, Option<plots::Plot>)>, Fault> {
    let tasks = |scene: &str| {
        let of_scene = report
            .measurements
            .iter()
            .filter(|m| m.about.scene == scene);
        let mut tasks: Vec<usize> = of_scene.map(|m| m.tasks).collect();
        tasks.sort_unstable();
        tasks.dedup();
        tasks
    };
    let mut plots = vec![(
        "Throughput of your workload; bars are intervals".to_owned(),
        plots::throughput(report, overview::FULL_SPEED)?,
    )];
    for (scene, title) in [
        (overview::FULL_SPEED, "Latency at full speed"),
        (overview::FIXED_RATE, "Latency at a fixed rate"),
    ] {
        // The fewest and the most tasks show the range.
        let tasks = tasks(scene);
        let ends = [tasks.first(), tasks.last().filter(|_| tasks.len() > 1)];
        for &tasks in ends.into_iter().flatten() {
            let title = match tasks {
                1 => format!("{title}, 1 task"),
                tasks => format!("{title}, {tasks} tasks"),
            };
            plots.push((title, plots::latency(report, scene, tasks)?));
        }
    }
    plots.push((
        "Loss of one of five nodes".to_owned(),
        plots::loss(&report.timelines)?,
    ));
    Ok(plots)
}

fn figures(report: &Report, page: &mut String) -> Result<(), Fault> {
    let plots = all_plots(report)?;
    if plots.iter().all(|(_, plot)| plot.is_none()) {
        return Ok(());
    }
    page.push_str("<h2>Plots</h2>\n<div class=\"plots\">\n");
    for (title, plot) in plots {
        let Some(plot) = plot else { continue };
        // Axes and labels take the color of the page's text.
        let svg = plot.svg.replace("#000000", "currentColor");
        write!(page, "<figure><figcaption>{title}</figcaption>{svg}")?;
        page.push_str("<p class=\"legend\">");
        for (name, color) in &plot.legend {
            let name = escaped(name);
            write!(
                page,
                "<span><i style=\"background:{color}\"></i>{name}</span> "
            )?;
        }
        page.push_str("</p></figure>\n");
    }
    page.push_str("</div>\n");
    Ok(())
}

fn tabulate(table: &Table, page: &mut String) -> std::fmt::Result {
    let class = |column| {
        if column < table.left {
            " class=\"l\""
        } else {
            ""
        }
    };
    writeln!(page, "<h2>{}</h2>", escaped(&table.title))?;
    page.push_str("<div class=\"wide\"><table>\n<tr>");
    for (column, name) in table.header.split(", ").enumerate() {
        write!(page, "<th{}>{name}</th>", class(column))?;
    }
    page.push_str("</tr>\n");
    for row in &table.rows {
        page.push_str("<tr>");
        for (column, cell) in row.cells.iter().enumerate() {
            write!(page, "<td{}>{}", class(column), escaped(cell))?;
            let notes = row.failure.iter().chain([&row.note]);
            for note in notes.filter(|note| column == 0 && !note.is_empty()) {
                write!(page, "<br><span class=\"small\">{}</span>", escaped(note))?;
            }
            page.push_str("</td>");
        }
        page.push_str("</tr>\n");
    }
    page.push_str("</table></div>\n");
    Ok(())
}

/// Returns true for a note that affects all results. Such notes start with an uppercase word.
fn is_warning(note: &str) -> bool {
    !note
        .split(' ')
        .next()
        .unwrap_or_default()
        .contains(char::is_lowercase)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
