//! Renders the screen of `top`.

use std::cmp::Reverse;

use console::measure_text_width;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, LineGauge, Paragraph, Row, Table};

use crate::cluster::State;
use crate::followed_keys::FollowedKey;
use crate::overview::figures::{age, count, left, milliseconds, percent};
use crate::overview::{Change, Node, Overview};
use crate::table::{shortened, wrap};

/// The maximum number of node state explanations on screen.
const MAX_REASONS: usize = 3;

/// The maximum number of lines that describe a change.
const MAX_CHANGE_LINES: usize = 3;

/// The column by which the nodes are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Order {
    #[default]
    Name,
    State,
    Attempts,
    Locks,
}

impl Order {
    fn next(self) -> Self {
        match self {
            Self::Name => Self::State,
            Self::State => Self::Attempts,
            Self::Attempts => Self::Locks,
            Self::Locks => Self::Name,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::State => "state",
            Self::Attempts => "attempts",
            Self::Locks => "expiring",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Screen {
    overview: Option<Overview>,
    is_paused: bool,
    order: Order,
    /// The first node that is shown.
    first: usize,
}

/// A column of a table.
struct Column<T> {
    head: &'static str,
    width: u16,
    is_number: bool,
    text: fn(&T) -> String,
}

/// The maximum length of a node name before it is truncated.
const MAX_NAME_WIDTH: usize = 32;

/// The columns of the nodes, the most important first: a narrow terminal shows
/// only the first ones.
const NODES: [Column<Node>; 10] = [
    column("NODE", 10, |node| node.load.node.clone()),
    column("STATE", 11, |node| node.state.as_str().into()),
    number("ATTEMPTS/S", 10, |node| {
        count(node.load.attempts_per_second)
    }),
    number("SHARE", 9, |node| {
        let is_hot = if node.load.is_hot { " HOT" } else { "" };
        percent(node.load.share) + is_hot
    }),
    number("EXPIRING", 8, |node| {
        count(node.expiring_keys.map(|n| n as f64))
    }),
    number("AWAITED", 8, |node| {
        count(node.watched_keys.map(|n| n as f64))
    }),
    number("ROUND TRIP", 10, |node| milliseconds(node.round_trip_ms)),
    number("RING", 6, |node| percent(node.ring_share)),
    number("CPU", 6, |node| percent(node.load.cpu)),
    number("COMMANDS/S", 10, |node| {
        count(node.load.commands_per_second)
    }),
];

const KEYS: [Column<FollowedKey>; 8] = [
    // This column takes the remaining width.
    column("KEY", 20, |key| key.key.to_string()),
    number("WAITING", 7, |key| key.state.waiting.len().to_string()),
    number("HELD", 7, |key| age(key.state.held_ms())),
    column("HOLDER", 20, |key| key.state.holder_text()),
    number("CHANGES", 7, |key| key.changes.to_string()),
    number("LEFT", 7, |key| left(key.remaining_ms)),
    column("FIRST WAITER", 44, |key| {
        key.state.waiter_texts().next().unwrap_or_default()
    }),
    column("ON", 12, |key| key.nodes.join(",")),
];

const fn column<T>(head: &'static str, width: u16, text: fn(&T) -> String) -> Column<T> {
    Column {
        head,
        width,
        is_number: false,
        text,
    }
}

const fn number<T>(head: &'static str, width: u16, text: fn(&T) -> String) -> Column<T> {
    Column {
        is_number: true,
        ..column(head, width, text)
    }
}

impl<T> Column<T> {
    fn cell(&self, text: String) -> Cell<'static> {
        let line = Line::from(text);
        if self.is_number {
            line.right_aligned().into()
        } else {
            line.into()
        }
    }
}

/// Builds the table row for `thing`. `first` is the width of the first column.
fn row<T>(columns: &[Column<T>], first: u16, thing: &T) -> Row<'static> {
    let cells = columns.iter().enumerate().map(|(index, column)| {
        let width = if index == 0 { first } else { column.width };
        column.cell(shortened(&(column.text)(thing), width.into()))
    });
    Row::new(cells)
}

impl Screen {
    pub(super) fn take(&mut self, overview: Option<Overview>) {
        if !self.is_paused {
            self.overview = overview;
        }
    }

    pub(super) fn pause(&mut self) {
        self.is_paused = !self.is_paused;
    }

    pub(super) fn sort(&mut self) {
        self.order = self.order.next();
    }

    pub(super) fn scroll(&mut self, rows: isize) {
        let last = self
            .overview
            .as_ref()
            .map_or(0, |it| it.nodes.len().saturating_sub(1));
        self.first = self.first.saturating_add_signed(rows).min(last);
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let [body, foot] =
            Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
        frame.render_widget(self.footer(), foot);
        let Some(overview) = &self.overview else {
            frame.render_widget("querying the servers …", body);
            return;
        };
        let summary = summary(overview, body.width);
        let reasons = reasons(overview, body.width);
        let change = overview.change.as_ref();
        let change_lines = change.map_or_else(Vec::new, |it| describe_change(it, body.width));
        // Use at most half of the screen, so that keys stay visible in a large cluster.
        let nodes = (overview.nodes.len() as u16 + 1)
            .min(body.height / 2)
            .max(2);
        let [head, what, gauge, _, table, why, _, keys] = Layout::vertical([
            Constraint::Length(summary.len() as u16),
            Constraint::Length(change_lines.len() as u16),
            Constraint::Length(change.is_some().into()),
            Constraint::Length(1),
            Constraint::Length(nodes),
            Constraint::Length(reasons.len() as u16),
            Constraint::Length(1),
            Constraint::Fill(1),
        ])
        .areas(body);
        frame.render_widget(Paragraph::new(summary), head);
        frame.render_widget(Paragraph::new(change_lines), what);
        if let Some(change) = change {
            draw_progress(frame, gauge, change);
        }
        self.draw_nodes(frame, table, &overview.nodes);
        frame.render_widget(Paragraph::new(reasons), why);
        draw_keys(frame, keys, overview);
    }

    fn footer(&self) -> Line<'_> {
        let mut foot = Line::from(format!(
            "q quit  p pause  s sort: {}  ↑↓ scroll",
            self.order.as_str()
        ));
        if self.is_paused {
            foot.push_span("  PAUSED".bold().yellow());
        }
        foot
    }

    fn draw_nodes(&self, frame: &mut Frame<'_>, area: Rect, nodes: &[Node]) {
        let mut sorted: Vec<&Node> = nodes.iter().collect();
        let attempts = |node: &Node| node.load.attempts_per_second.unwrap_or(-1.0);
        match self.order {
            Order::Name => {}
            Order::State => sorted.sort_by_key(|node| node.state == State::Serving),
            Order::Attempts => sorted.sort_by(|a, b| attempts(b).total_cmp(&attempts(a))),
            Order::Locks => sorted.sort_by_key(|node| Reverse(node.expiring_keys)),
        }
        // Names can be long: an unnamed node uses its address.
        let longest = nodes.iter().map(|node| node.load.node.chars().count());
        let longest = longest.max().unwrap_or(0).min(MAX_NAME_WIDTH) as u16;
        let extra = longest.saturating_sub(NODES[0].width);
        let shown = fitting(&NODES, area.width.saturating_sub(extra));
        // Limit scrolling so that the last page is full.
        let page = usize::from(area.height.saturating_sub(1));
        let first = self.first.min(sorted.len().saturating_sub(page));
        let rows = sorted.into_iter().skip(first).map(|node| {
            let row = row(shown, NODES[0].width + extra, node);
            match node.state {
                State::Serving if node.load.is_hot => row.bold(),
                State::Serving => row,
                _ => row.fg(color(node.state)),
            }
        });
        let widths = shown.iter().enumerate().map(|(index, column)| match index {
            0 => Constraint::Length(column.width + extra),
            _ => Constraint::Length(column.width),
        });
        frame.render_widget(Table::new(rows, widths).header(headers(shown)), area);
    }
}

/// Breaks `text` into lines of at most `width` columns. A command in backticks stays on one line
/// if it fits. Otherwise it is broken between words, and a word only if it is wider than a line.
fn wrapped(text: &str, width: u16) -> Vec<String> {
    let width = usize::from(width);
    let mut lines = Vec::new();
    for mut rest in text.lines().flat_map(|line| wrap(line, width)) {
        while measure_text_width(&rest) > width {
            let starts = rest.char_indices().skip(1).map(|(at, _)| at);
            let fitting = starts.take_while(|&at| measure_text_width(&rest[..at]) <= width);
            let Some(end) = fitting.last() else { break };
            let space = rest[..end]
                .rfind(' ')
                .filter(|_| !rest[end..].starts_with(' '));
            let tail = rest.split_off(space.unwrap_or(end));
            lines.push(std::mem::replace(&mut rest, tail.trim_start().into()));
        }
        lines.push(rest);
    }
    lines
}

fn styled(text: &str, style: Style, width: u16) -> Vec<Line<'static>> {
    let lines = wrapped(text, width).into_iter();
    lines.map(|line| Span::styled(line, style).into()).collect()
}

/// Renders lock availability, the totals and the view.
fn summary(overview: &Overview, width: u16) -> Vec<Line<'static>> {
    let color = if !overview.is_degraded {
        Color::Green
    } else {
        Color::Red
    };
    let totals = overview
        .totals()
        .map(|(name, figure)| format!("{figure} {name}"));
    [
        styled(&overview.summary, Style::new().bold().fg(color), width),
        styled(&overview.warnings.join("\n"), Style::new().yellow(), width),
        styled(&overview.advice.join("\n"), Style::new(), width),
        styled(&totals.join(", "), Style::new(), width),
        styled(&overview.view_summary(), Style::new().dim(), width),
    ]
    .concat()
}

fn describe_change(change: &Change, width: u16) -> Vec<Line<'static>> {
    let changes = change.joint.changes.join("; ");
    let since = change.joint.since;
    let text = format!("change since epoch {since}: {changes}");
    let mut lines = styled(&text, Style::new().bold().yellow(), width);
    // A change of many nodes must leave room for the tables.
    if lines.len() > MAX_CHANGE_LINES {
        lines.truncate(MAX_CHANGE_LINES - 1);
        lines.push("… see `ringlock status`".into());
    }
    lines.extend(styled(&change.stage, Style::new(), width));
    lines
}

fn draw_progress(frame: &mut Frame<'_>, gauge: Rect, change: &Change) {
    if let Some(progress) = change.progress {
        let bar = LineGauge::default()
            .ratio(progress.clamp(0.0, 1.0))
            .label(format!("{} at most", left(change.remaining_ms)))
            .filled_symbol("━")
            .unfilled_symbol("╌")
            .filled_style(Color::Yellow);
        frame.render_widget(bar, gauge);
    }
}

/// Renders the reasons why nodes are not serving.
fn reasons(overview: &Overview, width: u16) -> Vec<Line<'static>> {
    let nodes = overview.nodes.iter();
    let mut all = nodes.filter_map(|node| Some((node, node.reason.as_ref()?)));
    let mut lines = Vec::new();
    for (node, reason) in all.by_ref().take(MAX_REASONS) {
        let name = format!("{}:", node.load.node);
        for line in wrapped(&format!("{name} {reason}"), width) {
            lines.push(match line.strip_prefix(&name) {
                Some(rest) => Line::from(vec![
                    Span::styled(name.clone(), color(node.state)),
                    rest.to_owned().into(),
                ]),
                None => line.into(),
            });
        }
    }
    let rest = all.count();
    if rest > 0 {
        lines.push(format!("and {rest} more: see `ringlock status`").into());
    }
    lines
}

fn draw_keys(frame: &mut Frame<'_>, area: Rect, overview: &Overview) {
    if overview.keys.is_empty() {
        let problem = overview.key_problems.first();
        let text = problem.map_or("no lock was found".into(), |it| {
            format!("keys could not be read: {it}")
        });
        frame.render_widget(text.dim(), area);
        return;
    }
    let shown = fitting(&KEYS, area.width);
    let others = shown.iter().skip(1).map(|column| column.width + 1);
    let first = area.width.saturating_sub(others.sum());
    let rows = overview.keys.iter().map(|key| {
        let row = row(shown, first, key);
        match (key.changes, key.state.waiting.len()) {
            (0, 0) => row,
            _ => row.bold(),
        }
    });
    let widths = shown.iter().enumerate().map(|(index, column)| match index {
        0 => Constraint::Fill(1),
        _ => Constraint::Length(column.width),
    });
    frame.render_widget(Table::new(rows, widths).header(headers(shown)), area);
}

/// Returns the leading columns that fit in `width`.
fn fitting<T>(columns: &[Column<T>], width: u16) -> &[Column<T>] {
    let mut taken = 0;
    let fits = |column: &&Column<T>| {
        taken += column.width + 1;
        taken <= width + 1
    };
    let count = columns.iter().take_while(fits).count();
    &columns[..count]
}

fn headers<T>(columns: &[Column<T>]) -> Row<'static> {
    let style = Style::new().add_modifier(Modifier::REVERSED);
    let heads = columns.iter().map(|column| column.cell(column.head.into()));
    Row::new(heads).style(style)
}

fn color(state: State) -> Color {
    match state {
        State::Serving => Color::Green,
        State::Settling | State::Behind | State::Quarantined | State::Sealed | State::Absent => {
            Color::Yellow
        }
        State::Refusing
        | State::Unproven
        | State::Unreachable
        | State::Denied
        | State::Unsuitable
        | State::Foreign => Color::Red,
        State::Pending | State::Retired => Color::DarkGray,
    }
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::cluster::ViewState;
    use crate::commands::status::{Joint, hot};
    use crate::key_state::KeyState;
    use crate::key_text::KeyText;
    use crate::lease_row::Lock;

    fn node(name: &str, state: State, attempts: Option<f64>) -> Node {
        let mut load = hot::Node::unobserved(name);
        load.attempts_per_second = attempts;
        load.share = attempts.map(|attempts| attempts / 1_500.0);
        load.is_hot = name == "b";
        Node {
            address: format!("redis://{name}"),
            state,
            reason: attempts.is_none().then(|| "it does not answer".into()),
            round_trip_ms: attempts.map(|_| 0.214),
            expiring_keys: attempts.map(|_| 12_000),
            watched_keys: attempts.map(|_| 3),
            ring_share: Some(1.0 / 3.0),
            load,
        }
    }

    fn key(key: &str, changes: u32) -> FollowedKey {
        FollowedKey {
            is_passing: false,
            key: KeyText::new(key),
            seen: 9,
            holders: vec!["web-1:4242".into()],
            remaining_ms: Some(29_400),
            changes,
            nodes: vec!["b".into()],
            state: KeyState {
                holders: vec![Lock {
                    holder: Some("web-1:4242".into()),
                    held_ms: Some(63_000),
                    ..Lock::default()
                }],
                ..KeyState::default()
            },
        }
    }

    fn screen() -> Screen {
        let change = Change {
            joint: Joint {
                since: 2,
                joining: vec!["d".into()],
                leaving: Vec::new(),
                changes: vec!["add node d".into()],
            },
            stage: "using both replica sets until old leases expire".into(),
            remaining_ms: Some(12_000),
            progress: Some(0.6),
        };
        let overview = Overview {
            ready_in_ms: None,
            is_blocked: false,
            summary: "33.3 % of the keys cannot be locked: 1 of 3 nodes is unavailable".into(),
            time: String::new(),
            is_degraded: true,
            warnings: Vec::new(),
            advice: Vec::new(),
            key_problems: Vec::new(),
            view: Some("2:0123456789abcdef0123456789abcdef".into()),
            knowledge: ViewState::Served,
            nodes: vec![
                node("a", State::Serving, Some(300.0)),
                node("b", State::Serving, Some(1_200.0)),
                node("c", State::Unreachable, None),
            ],
            change: Some(change),
            keys: vec![key("orders/42", 9), key("orders/7", 0)],
            served: None,
        };
        Screen {
            overview: Some(overview),
            ..Screen::default()
        }
    }

    fn drawn(screen: &Screen, width: u16, height: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let text = terminal.backend().to_string();
        let lines = text.lines().map(|line| line.trim_matches('"').trim_end());
        lines.map(Into::into).collect()
    }

    #[test]
    fn it_fits_a_terminal_of_80_columns() {
        let expected = "\
33.3 % of the keys cannot be locked: 1 of 3 nodes is unavailable
1.50k attempts/s, - commands/s, 24.0k expiring keys, 6 awaited
2 of 3 nodes serve view 2:0123456789abcdef0123456789abcdef
change since epoch 2: add node d
using both replica sets until old leases expire
12s at most ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌

NODE       STATE       ATTEMPTS/S     SHARE EXPIRING  AWAITED ROUND TRIP   RING
a          serving            300      20 %    12.0k        3    0.21 ms   33 %
b          serving          1.20k  80 % HOT    12.0k        3    0.21 ms   33 %
c          unreachable          -         -        -        -          -   33 %
c: it does not answer

KEY                         WAITING    HELD HOLDER               CHANGES    LEFT
orders/42                         0    1m3s web-1:4242                 9     29s
orders/7                          0    1m3s web-1:4242                 0     29s







q quit  p pause  s sort: name  ↑↓ scroll";
        assert_eq!(drawn(&screen(), 80, 24).join("\n"), expected);
    }

    #[test]
    fn a_narrow_terminal_has_the_most_important_columns() {
        let text = drawn(&screen(), 60, 24).join("\n");
        for part in [
            "ATTEMPTS/S",
            "unreachable",
            "c: it does",
            "orders/42",
            "web-1:4242",
            "q quit",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("ROUND"), "{text}");
        for (width, height) in [(1, 1), (20, 5), (300, 3)] {
            drawn(&screen(), width, height);
        }
        assert!(drawn(&Screen::default(), 80, 24)[0].contains("querying"));
    }

    #[test]
    fn advice_is_wrapped_and_commands_stay_whole() {
        let command = "`ringlock plan replace c --by d --url redis://127.0.0.1:7004`";
        let advice = format!("if the server is lost permanently, run {command} and apply the plan");
        for place in 0..3 {
            let mut screen = screen();
            let overview = screen.overview.as_mut().unwrap();
            *match place {
                0 => &mut overview.summary,
                1 => &mut overview.change.as_mut().unwrap().stage,
                _ => overview.nodes[2].reason.as_mut().unwrap(),
            } = advice.clone();
            for width in 30..120 {
                let lines = drawn(&screen, width, 30);
                assert!(lines.join(" ").contains(&advice), "{lines:#?}");
                let is_whole = lines.iter().any(|line| line.contains(command));
                assert_eq!(is_whole, usize::from(width) >= command.len(), "{lines:#?}");
            }
        }
        assert_eq!(wrapped("see ääääääää", 5), ["see", "äääää", "äää"]);
    }

    #[test]
    fn long_keys_keep_their_ends() {
        let mut screen = screen();
        let long = format!("orders/{}/42", "x".repeat(500));
        screen.overview.as_mut().unwrap().keys = vec![key(&long, 0)];
        for width in [60, 80, 140] {
            let lines = drawn(&screen, width, 24);
            let line = lines
                .iter()
                .find(|line| line.starts_with("orders/x"))
                .unwrap();
            assert!(line.contains("x…x") && line.contains("x/42 "), "{line}");
        }
    }

    #[test]
    fn names_that_are_addresses_can_be_told_apart() {
        let mut screen = screen();
        let nodes = ["10.200.100.50:16379", "10.200.100.50:16380"];
        let overview = screen.overview.as_mut().unwrap();
        overview.nodes = nodes
            .map(|name| node(name, State::Serving, Some(1.0)))
            .into();
        for width in [60, 80] {
            let text = drawn(&screen, width, 24).join("\n");
            for name in nodes {
                assert!(text.contains(&format!("{name} serving")), "{text}");
            }
        }
    }

    #[test]
    fn nodes_are_sorted_and_scrolled() {
        let mut screen = screen();
        let first = |screen: &Screen| {
            let lines = drawn(screen, 80, 24);
            let head = lines.iter().position(|line| line.starts_with("NODE"));
            lines[head.unwrap() + 1][..1].to_owned()
        };
        assert_eq!(first(&screen), "a");
        for next in ["c", "b", "a", "a"] {
            screen.sort();
            assert_eq!(first(&screen), next, "{:?}", screen.order);
        }
        screen.scroll(-1);
        let overview = screen.overview.as_mut().unwrap();
        overview.nodes = (0..100)
            .map(|at| node(&at.to_string(), State::Serving, Some(1.0)))
            .collect();
        screen.scroll(1);
        assert_eq!(first(&screen), "1");
        screen.scroll(1_000);
        let last = drawn(&screen, 80, 24);
        assert!(last.iter().any(|line| line.starts_with("99 ")), "{last:#?}");
    }

    #[test]
    fn a_pause_keeps_what_is_shown() {
        let mut screen = screen();
        screen.pause();
        screen.take(None);
        let text = drawn(&screen, 80, 24).join("\n");
        assert!(
            text.contains("PAUSED") && text.contains("orders/42"),
            "{text}"
        );
        screen.pause();
        screen.take(None);
        assert!(drawn(&screen, 80, 24)[0].contains("querying"));
    }
}
