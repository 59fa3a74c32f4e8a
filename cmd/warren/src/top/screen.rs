//! Draws the screen: the menu, the heading, the page, and the most important keys.

use super::model::{MENU, Model, Staleness};
use super::page::Page;
use super::sheet::{FAINT, PLAIN, STRONG};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier};
use ratatui::text::{Line, Span};
use warren_core::safe_text;
use warren_view::format::time_of_day;

/// The lines above the page: the menu, the reason why the data is old, and the heading.
const LINES_ABOVE: u16 = 3;
/// The lines below the page: the keys.
const LINES_BELOW: u16 = 1;
/// The keys that a newcomer needs.
const KEYS: &str = "j k: move   Enter: open   g a, g s, g r: pages   ?: help   q: quit";

/// Draws the model. Returns the largest useful value of [`Model::cursor`].
pub fn draw(frame: &mut Frame<'_>, model: &Model) -> usize {
    let area = frame.area();
    let line = |y: u16| Rect { y: area.y + y, height: 1, ..area }.intersection(area);
    let staleness = model.staleness();

    frame.render_widget(menu(&model.page), line(0));
    let status = match staleness {
        Some(Staleness { read_ms, .. }) => {
            Span::styled(format!("As of {}", time_of_day(read_ms)), STRONG.fg(Color::Red))
        }
        None if model.is_loaded() => Span::styled("Live", FAINT),
        None => Span::default(),
    };
    frame.render_widget(Line::from(status).right_aligned(), line(0));

    if let Some(Staleness { reason, .. }) = staleness {
        let why = safe_text::line(reason).into_owned();
        frame.render_widget(Line::styled(why, PLAIN.fg(Color::Red)), line(1));
    }
    frame.render_widget(Line::styled(safe_text::line(&model.title()), STRONG), line(2));

    let height = area.height.saturating_sub(LINES_ABOVE + LINES_BELOW);
    let body = Rect { y: area.y + LINES_ABOVE, height, ..area }.intersection(area);
    let cursor_max = page(frame, model, body);
    if staleness.is_some() {
        frame.buffer_mut().set_style(body, FAINT);
    }
    frame.render_widget(Line::styled(KEYS, FAINT), line(area.height.saturating_sub(1)));

    if !model.has_colours {
        for cell in &mut frame.buffer_mut().content {
            cell.fg = Color::Reset;
            cell.bg = Color::Reset;
        }
    }
    cursor_max
}

/// The names of the pages, with the current one marked.
fn menu(current: &Page) -> Line<'static> {
    let mut line = Line::default();
    for (page, name, _) in MENU {
        let is_below = page == Page::Rollouts && matches!(current, Page::Rollout(_));
        let is_here = page == *current || is_below;
        let style = if is_here { STRONG.add_modifier(Modifier::UNDERLINED) } else { PLAIN };
        line.push_span(Span::styled(name, style));
        line.push_span("   ");
    }
    line
}

/// Draws the part of the page around the selected row.
fn page(frame: &mut Frame<'_>, model: &Model, area: Rect) -> usize {
    let sheet = model.sheet(area.width);
    let rows = sheet.rows();
    let height = usize::from(area.height);
    let scroll_max = rows.len().saturating_sub(height);

    // The cursor selects a row, which is kept in the middle. Without selectable rows, it scrolls
    // the page.
    let selectable: Vec<usize> = rows
        .iter()
        .enumerate()
        .filter(|(_, row)| row.is_selectable)
        .map(|(index, _)| index)
        .collect();
    let cursor_max = if selectable.is_empty() { scroll_max } else { selectable.len() - 1 };
    let selected = selectable.get(model.cursor.min(cursor_max)).copied();
    let scroll_offset = selected
        .map_or(model.cursor, |selected| selected.saturating_sub(height / 2))
        .min(scroll_max);

    let visible_rows = rows.iter().enumerate().skip(scroll_offset).take(height);
    for ((index, row), y) in visible_rows.zip(area.y..) {
        let area = Rect { y, height: 1, ..area };
        frame.render_widget(&row.line, area);
        if selected == Some(index) {
            frame.buffer_mut().set_style(area, Modifier::REVERSED);
        }
    }
    cursor_max
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Error, Exit};
    use crate::rollout::tests::canary;
    use crate::top::page::Content;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::buffer::{Buffer, Cell};
    use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
    use warren_view::overview::Overview;
    use warren_wire::v1::{self, ActionNeeded, DesiredState, ServiceStatus, TaskPhase};

    /// When the cluster was read, as milliseconds and as people read it.
    const READ: (u64, &str) = (1_309_000, "00:21:49 UTC");

    fn drawn(model: &Model, width: u16, height: u16) -> (Buffer, usize) {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        let mut last = 0;
        terminal.draw(|frame| last = draw(frame, model)).unwrap();
        (terminal.backend().buffer().clone(), last)
    }

    /// The lines of a screen, without the spaces at their ends.
    fn lines(model: &Model, width: u16, height: u16) -> Vec<String> {
        let (buffer, _) = drawn(model, width, height);
        let lines = buffer.content().chunks(usize::from(width));
        let lines = lines.map(|cells| cells.iter().map(Cell::symbol).collect::<String>());
        lines.map(|line| line.trim_end().to_owned()).collect()
    }

    fn service(name: &str, rollout: Option<v1::Rollout>) -> v1::Service {
        let spec = Some(v1::ServiceSpec { name: name.into(), ..Default::default() });
        v1::Service {
            spec,
            rollout,
            version: 3,
            status: ServiceStatus::Running.into(),
            ..Default::default()
        }
    }

    fn paused(why: &str) -> v1::Rollout {
        v1::Rollout {
            action_needed: ActionNeeded::Resume.into(),
            pauses: vec![why.into()],
            ..canary()
        }
    }

    /// The first page with this rollout.
    fn attention(rollout: v1::Rollout) -> Model {
        let mut model = Model::new(true);
        model.now_ms = READ.0;
        let paused = rollout.pauses.iter().map(|why| v1::Problem {
            kind: v1::ProblemKind::RolloutWaits.into(),
            name: "web".into(),
            subject: "web v1 → v2".into(),
            text: format!("Resume or roll back: the rollout is paused {why}."),
            ..Default::default()
        });
        let problems = paused.collect();
        let services = vec![service("web", Some(rollout))];
        let data = Overview { problems, services, nodes: Vec::new() };
        model.update(Ok(Content::Attention(data)), READ.0);
        model
    }

    fn press(model: &mut Model, keys: &str) {
        for key in keys.chars() {
            let code = if key == '\n' { KeyCode::Enter } else { KeyCode::Char(key) };
            model.press(KeyEvent::from(code));
        }
    }

    /// The page of a canary.
    fn rollout() -> Model {
        let mut model = attention(canary());
        press(&mut model, "\n");
        assert_eq!(model.page, Page::Rollout("web".into()));
        let rollout = Box::new(canary());
        let (samples, tasks) = (Vec::new(), Vec::new());
        model.update(Ok(Content::Rollout { rollout, samples, tasks }), READ.0);
        model
    }

    #[test]
    fn first_page_shows_what_needs_attention() {
        let menu = format!("{:<76}Live", "Problems   Services and nodes   Rollouts");
        let expected = [
            menu.as_str(),
            "",
            "Problems",
            "1 thing to look at.",
            "",
            "web v1 → v2",
            "  Resume or roll back: the rollout is paused by ann: lunch.",
            "",
            "Rollouts in progress",
            "Service  Versions  Traffic  State",
            "web      v1 → v2   v2 25%   Needs you",
            "  v2 is not ready: 1 of 2 tasks ready.",
            "",
            KEYS,
        ];
        assert_eq!(lines(&attention(paused("by ann: lunch")), 80, 14), expected);
    }

    // req: A4
    #[test]
    fn a_rollout_says_what_happens_next_and_counts_down() {
        let mut model = rollout();
        model.now_ms += 5_000;
        let text = lines(&model, 80, 60).join("\n");
        for part in [
            "web v1 → v2\nWarning  v2 is not ready: 1 of 2 tasks ready.\n",
            "\nv1 ---------------##### v2 25%\n",
            "\nTraffic  All nodes use these weights.\n",
            "\nNext     v2 gets 50% of the traffic in 3m43s\n",
            "\nTo do    No action needed.\n",
            "\n  done  10% for 5m\n  now   25% for 5m (1m12s have passed)\n        50% for",
            "\n             v1      v2 (new)\nTasks ready  4 of 4  1 of 2\n",
            "\n  +5m10s step 2: holding\n  +5m9s 25% of the traffic to v2\n",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn old_and_new_tasks_of_a_slot_are_side_by_side() {
        let task = |slot, version, phase: TaskPhase, detail: &str| v1::Task {
            slot,
            version,
            phase: phase.into(),
            desired: DesiredState::Run.into(),
            ready: Some(phase == TaskPhase::Running),
            node: "berlin-1".into(),
            detail: detail.into(),
            ..Default::default()
        };
        let tasks = vec![
            task(1, 2, TaskPhase::Running, ""),
            task(1, 1, TaskPhase::Stopped, "replaced"),
            task(2, 2, TaskPhase::Failed, "exit code 70"),
        ];
        let mut model = rollout();
        let rollout = Box::new(canary());
        model.update(Ok(Content::Rollout { rollout, samples: Vec::new(), tasks }), READ.0);
        let text = lines(&model, 80, 60).join("\n");
        let rows = [
            "Tasks".to_owned(),
            format!("Slot  {:<19}  v2 (new)", "v1"),
            format!("2     {:<19}  failed on berlin-1", "–"),
            "  v2: exit code 70".to_owned(),
            "1     stopped on berlin-1  ready on berlin-1".to_owned(),
        ];
        assert!(text.contains(&rows.join("\n")), "{text}");
    }

    #[test]
    fn stale_data_never_looks_current() {
        let mut silent = rollout();
        silent.now_ms += 13_000;
        let mut lost = rollout();
        lost.now_ms += 5_000;
        lost.update(Err(Error::new(Exit::Unreachable, "there is no leader")), lost.now_ms);
        for (model, why) in
            [(&silent, "the cluster does not respond"), (&lost, "there is no leader")]
        {
            let lines = lines(model, 80, 24);
            assert!(lines[0].ends_with(&format!("As of {}", READ.1)), "{lines:?}");
            assert_eq!(lines[1], why);
            assert!(lines.iter().any(|line| line.ends_with("in 3m48s")), "{lines:?}");
        }
        lost.update(Ok(Content::Rollouts(Vec::new())), lost.now_ms);
        assert!(lines(&lost, 80, 24)[0].ends_with("Live"));
    }

    #[test]
    fn services_are_sorted_by_cpu_and_unknown_use_is_not_zero() {
        let mut model = attention(canary());
        press(&mut model, "gs");
        let usage = Some(v1::Usage { cpu_milli: Some(1_400), memory_bytes: Some(64 << 20) });
        let services = vec![service("db", None), v1::Service { usage, ..service("web", None) }];
        let hostname = "m1".to_owned();
        let nodes = vec![v1::Node {
            hostname,
            usage,
            cpu_milli: 4_000,
            memory_bytes: 1 << 30,
            ..Default::default()
        }];
        model
            .update(Ok(Content::Usage(Overview { services, nodes, ..Default::default() })), READ.0);
        let words =
            lines(&model, 80, 24).join(" ").split_whitespace().collect::<Vec<_>>().join(" ");
        let at = |part: &str| words.find(part).unwrap_or_else(|| panic!("{part}: {words}"));
        assert!(at("m1 1.40/4 64Mi/1Gi") < at("web 1.40 64Mi") && at("web 1.40") < at("db - -"));
    }

    #[test]
    fn keys_match_the_dashboard() {
        let mut model = attention(canary());
        press(&mut model, "gr");
        assert_eq!(model.page, Page::Rollouts);
        let services = vec![service("web", Some(canary())), service("db", None)];
        model.update(Ok(Content::Rollouts(services)), READ.0);
        press(&mut model, "jjj");
        model.cursor = model.cursor.min(drawn(&model, 80, 24).1);
        assert_eq!(model.cursor, 1);
        press(&mut model, "k?");
        assert!(lines(&model, 80, 24).contains(&"g r         Rollouts".to_owned()));
        press(&mut model, "xj\n");
        assert_eq!(model.page, Page::Rollout("db".into()));
        press(&mut model, "ga");
        assert_eq!((&model.page, model.should_quit), (&Page::Attention, false));
        press(&mut model, "q");
        assert!(model.should_quit);
        let mut model = rollout();
        model.press(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL));
        assert!(model.should_quit);
    }

    #[test]
    fn untrusted_text_is_escaped() {
        let text = lines(&attention(paused("\u{1b}[2J\u{202e}\nby bob")), 80, 24).join("\n");
        assert!(text.contains(r"paused \u{1b}[2J\u{202e}\nby bob."), "{text}");
        assert!(text.chars().all(|c| c == '\n' || !safe_text::is_hidden(c)), "{text}");
    }

    #[test]
    fn colours_are_optional_and_any_size_works() {
        let mut model = attention(paused("by ann: lunch"));
        let has_colours = |model: &Model| {
            let (buffer, _) = drawn(model, 80, 24);
            buffer.content().iter().any(|cell| (cell.fg, cell.bg) != (Color::Reset, Color::Reset))
        };
        assert!(has_colours(&model));
        model.has_colours = false;
        assert!(!has_colours(&model));
        for model in [&model, &rollout()] {
            for size in 0..12 {
                drawn(model, size, 24);
                drawn(model, 80, size);
            }
        }
    }
}
