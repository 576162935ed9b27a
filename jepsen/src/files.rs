//! The files of a run: `history.bin` for this program, `history.jsonl` for people and regressions, `history.edn` for
//! Elle and Knossos, and `nemesis.log`.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use dqlited_checker::Violation;
use dqlited_checker::history::{
    Change, Fault, History, Leader, Operation, Outcome, Settings, Step, StepResult, Watch, payload, write_id,
};

/// The file that `check` reads, unless the JSON lines are newer.
pub const BINARY: &str = "history.bin";
/// The same content, one JSON value a line.
pub const JSON_LINES: &str = "history.jsonl";
/// The operations for Jepsen's checkers.
pub const EDN: &str = "history.edn";
/// The seed and the faults, for people.
const NEMESIS_LOG: &str = "nemesis.log";

/// A line of the JSON file.
#[derive(Serialize, Deserialize)]
enum Line {
    Run { settings: Settings, first: i64 },
    Operation(Operation),
    Change(Change),
    Fault(Fault),
    Leader(Leader),
    Watch(Watch),
    Seen(i64, u64),
    Compaction(i64),
    Disagreement(String),
    DisagreementAt(String, u64),
    BrokenOff,
}

/// Writes all files into the folder of a run.
///
/// # Errors
/// Those of the disk.
pub fn write(folder: &Path, history: &History) -> Result<()> {
    let create = |name: &str| -> Result<BufWriter<File>> {
        Ok(BufWriter::new(
            File::create(folder.join(name)).with_context(|| folder.join(name).display().to_string())?,
        ))
    };
    let mut lines = create(JSON_LINES)?;
    write_lines(&mut lines, history)?;
    lines.flush()?;
    let path = folder.join(EDN);
    std::fs::write(&path, edn(&history.operations)).with_context(|| path.display().to_string())?;
    let path = folder.join(NEMESIS_LOG);
    std::fs::write(&path, nemesis_log(history)).with_context(|| path.display().to_string())?;
    // Last, so that it is newer than the others unless somebody has changed them.
    let mut binary = create(BINARY)?;
    bincode::serde::encode_into_std_write(history, &mut binary, bincode::config::standard())?;
    Ok(binary.flush()?)
}

/// Reads the history of a run: its folder, or a file in JSON lines.
///
/// # Errors
/// If there is none, or it is damaged.
pub fn read(path: &Path) -> Result<History> {
    let binary = path.join(BINARY);
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    if binary.is_file() && modified(&binary) >= modified(&path.join(JSON_LINES)) {
        let mut file = BufReader::new(File::open(&binary)?);
        let history = bincode::serde::decode_from_std_read(&mut file, bincode::config::standard());
        // Another version may have written it.
        if let Ok(history) = history {
            return Ok(history);
        }
    }
    let lines = if path.is_dir() { path.join(JSON_LINES) } else { path.to_owned() };
    let file = File::open(&lines).with_context(|| {
        format!("{}: expected the folder of a run, or a file in JSON lines", lines.display())
    })?;
    read_lines(BufReader::new(file)).with_context(|| lines.display().to_string())
}

fn nemesis_log(history: &History) -> String {
    let mut log = format!("nemesis {}, seed {}\n", history.settings.nemesis, history.settings.seed);
    for fault in &history.faults {
        let (begun, healed) = (fault.begun as f64 / 1e9, fault.healed as f64 / 1e9);
        let effect = if fault.has_happened { "" } else { " (no effect)" };
        log += &format!("{begun:.3} s to {healed:.3} s: {}{effect}\n", fault.description);
    }
    log
}

fn write_lines(file: &mut impl Write, history: &History) -> Result<()> {
    let run = Line::Run { settings: history.settings.clone(), first: history.first };
    let lines = std::iter::once(run)
        .chain(history.operations.iter().cloned().map(Line::Operation))
        .chain(history.changes.iter().cloned().map(Line::Change))
        .chain(history.faults.iter().cloned().map(Line::Fault))
        .chain(history.leaders.iter().cloned().map(Line::Leader))
        .chain(history.watches.iter().cloned().map(Line::Watch))
        .chain(history.seen.iter().map(|(revision, at)| Line::Seen(*revision, *at)))
        .chain(history.compactions.iter().copied().map(Line::Compaction))
        .chain(history.disagreements.iter().cloned().map(|Violation { what, at }| match at {
            Some(at) => Line::DisagreementAt(what, at),
            None => Line::Disagreement(what),
        }))
        .chain(history.is_broken_off.then_some(Line::BrokenOff));
    for line in lines {
        serde_json::to_writer(&mut *file, &line)?;
        writeln!(file)?;
    }
    Ok(())
}

fn read_lines(file: impl BufRead) -> Result<History> {
    let mut history = History::default();
    let mut is_begun = false;
    for (number, line) in file.lines().enumerate() {
        let line = serde_json::from_str(&line?).with_context(|| format!("line {}", number + 1))?;
        match line {
            Line::Run { settings, first } => {
                (history.settings, history.first) = (settings, first);
                is_begun = true;
            }
            Line::Operation(operation) => history.operations.push(operation),
            Line::Change(change) => history.changes.push(change),
            Line::Fault(fault) => history.faults.push(fault),
            Line::Leader(leader) => history.leaders.push(leader),
            Line::Watch(watch) => history.watches.push(watch),
            Line::Seen(revision, at) => history.seen.push((revision, at)),
            Line::Compaction(revision) => history.compactions.push(revision),
            Line::Disagreement(what) => history.disagreements.push(Violation { what, at: None }),
            Line::DisagreementAt(what, at) => history.disagreements.push(Violation { what, at: Some(at) }),
            Line::BrokenOff => history.is_broken_off = true,
        }
    }
    if !is_begun {
        bail!("no line describes the run");
    }
    Ok(history)
}

/// Each operation as a transaction of Elle: `[:w key value]`, `[:r key value]`, or `[:append key element]` and
/// `[:r key [elements]]` for lists. Keys that may disappear are left out, because Elle has no deletions. If there are
/// lists, all other keys are left out, because Elle cannot check a mix of both.
pub fn edn(operations: &[Operation]) -> String {
    let steps =
        operations.iter().filter_map(Operation::txn).flat_map(|txn| txn.success.iter().chain(&txn.failure));
    let vanishing: HashSet<&str> = steps
        .filter_map(|step| match step {
            Step::Delete(key) => Some(key.as_str()),
            Step::Put(key, _, lease) if *lease != 0 => Some(key.as_str()),
            _ => None,
        })
        .collect();
    let has_lists = operations.iter().filter_map(micro_operations).flatten().any(|step| step.is_of_list());
    let mut processes = Processes::default();
    let mut events = Vec::new();
    for operation in operations {
        let process = processes.of(operation);
        let Some(steps) = micro_operations(operation) else { continue };
        if steps.iter().any(|step| vanishing.contains(&*step.key) || (has_lists && !step.is_of_list())) {
            continue;
        }
        let kind = match operation.outcome {
            Outcome::Done(_) => "ok",
            Outcome::Refused(_) => "fail",
            Outcome::Unknown(_) => "info",
        };
        let asked: Vec<String> = steps.iter().map(|step| step.text(false)).collect();
        let answered: Vec<String> = steps.iter().map(|step| step.text(kind == "ok")).collect();
        events.push((operation.begun, "invoke", process, asked.join(" ")));
        events.push((operation.ended, kind, process, answered.join(" ")));
    }
    events.sort_by_key(|event| event.0);
    let line = |(index, (time, kind, process, steps))| {
        format!(
            "{{:index {index}, :time {time}, :type :{kind}, :process {process}, :f :txn, :value [{steps}]}}\n"
        )
    };
    events.into_iter().enumerate().map(line).collect()
}

/// The processes of Jepsen. One that got no answer never continues, so its client goes on as another one.
#[derive(Default)]
struct Processes {
    current: HashMap<u32, usize>,
    count: usize,
}

impl Processes {
    /// The process of the next operation of a client.
    fn of(&mut self, operation: &Operation) -> usize {
        let process = *self.current.entry(operation.client).or_insert_with(|| {
            self.count += 1;
            self.count - 1
        });
        if matches!(operation.outcome, Outcome::Unknown(_)) {
            self.current.remove(&operation.client);
        }
        process
    }
}

/// One step of a transaction in Elle's terms.
struct Micro {
    function: &'static str,
    key: String,
    /// The written value, or the read one.
    value: String,
}

impl Micro {
    fn is_of_list(&self) -> bool {
        self.key.starts_with("list")
    }

    fn text(&self, is_answered: bool) -> String {
        let value = if self.function == "r" && !is_answered { "nil" } else { &self.value };
        format!("[:{} {:?} {value}]", self.function, self.key)
    }
}

/// The steps of a transaction. `None` if Elle has no terms for it: lists, deletions, leases and failed comparisons.
fn micro_operations(operation: &Operation) -> Option<Vec<Micro>> {
    let txn = operation.txn()?;
    let answer = operation.answer();
    if answer.is_some_and(|answer| !answer.succeeded) {
        return None;
    }
    let results = answer.map(|answer| &answer.results[..]).unwrap_or_default();
    let step = |(place, step): (usize, &Step)| match step {
        Step::Put(key, value, _) => {
            let list = payload(value);
            let last = list.rsplit(' ').next().filter(|_| key.starts_with("list"));
            let (function, value) = match last {
                Some(element) => ("append", element.to_string()),
                None => ("w", format!("{:?}", write_id(value).unwrap_or(value))),
            };
            Some(Micro { function, key: key.clone(), value })
        }
        Step::Get(key) => {
            let value = match results.get(place) {
                Some(StepResult::Read(records)) => records.first().map(|record| record.value.as_str()),
                _ => None,
            };
            let value = match value {
                None => "nil".into(),
                Some(value) if key.starts_with("list") => format!("[{}]", payload(value)),
                Some(value) => format!("{:?}", write_id(value).unwrap_or(value)),
            };
            Some(Micro { function: "r", key: key.clone(), value })
        }
        Step::Delete(_) | Step::List(_) => None,
    };
    txn.success.iter().enumerate().map(step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dqlited_checker::history::{Answer, Record, Request, Txn, WatchMessage};
    use dqlited_checker::simulated;

    #[test]
    fn both_formats_give_back_the_whole_history() {
        let mut history = simulated::history(&mut fastrand::Rng::with_seed(1), 200);
        history.leaders.push(Leader { at: 1, member: 2, term: 3 });
        history.disagreements.extend([None, Some(7)].map(|at| Violation { what: "hashes".into(), at }));
        history.seen.push((2, 5));
        history.compactions.push(3);
        history.is_broken_off = true;
        let messages = vec![WatchMessage::Created(1), WatchMessage::Progress(4)];
        let prefix = String::new();
        history.watches.push(Watch {
            member: 0,
            start: 0,
            prefix,
            listed: None,
            messages,
            is_complete: true,
        });
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), &history).unwrap();
        assert_eq!(read(folder.path()).unwrap(), history);
        assert_eq!(read(&folder.path().join(JSON_LINES)).unwrap(), history);
        std::fs::write(folder.path().join(BINARY), "of another version").unwrap();
        assert_eq!(read(folder.path()).unwrap(), history);
        std::fs::remove_file(folder.path().join(BINARY)).unwrap();
        assert_eq!(read(folder.path()).unwrap(), history);
        assert!(read(&folder.path().join("missing")).is_err());
    }

    #[test]
    fn the_nemesis_log_has_the_seed_and_the_faults() {
        let fault = Fault {
            kind: "kill".into(),
            description: "kill: a".into(),
            members: vec![0],
            begun: 1_000_000_000,
            healed: 2_500_000_000,
            has_happened: true,
            must_change_leader: false,
            lost_at: None,
        };
        let settings = Settings { nemesis: "kill".into(), seed: 7, ..Settings::default() };
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), &History { settings, faults: vec![fault], ..History::default() }).unwrap();
        let log = std::fs::read_to_string(folder.path().join(NEMESIS_LOG)).unwrap();
        assert_eq!(log, "nemesis kill, seed 7\n1.000 s to 2.500 s: kill: a\n");
    }

    #[test]
    fn elle_gets_appends_and_reads_of_whole_lists() {
        let record = Record { key: "list0/1".into(), value: "11 12#0.2".into(), ..Record::default() };
        let operation = |txn, results| Operation {
            client: 4,
            member: 0,
            begun: 1,
            ended: 2,
            request: Request::Txn(txn),
            outcome: Outcome::Done(Answer { revision: 2, succeeded: true, results }),
        };
        let append = Txn::of(vec![Step::Put("list0/1".into(), "11 12#0.2".into(), 0)]);
        let read = Txn::of(vec![Step::Get("list0/1".into())]);
        let text = edn(&[
            operation(append, vec![StepResult::Put]),
            operation(read, vec![StepResult::Read(vec![record])]),
        ]);
        assert!(text.contains(":type :ok, :process 0, :f :txn, :value [[:append \"list0/1\" 12]]"), "{text}");
        assert!(text.contains(":type :ok, :process 0, :f :txn, :value [[:r \"list0/1\" [11 12]]]"), "{text}");
        assert!(text.contains(":type :invoke, :process 0, :f :txn, :value [[:r \"list0/1\" nil]]"), "{text}");
    }

    #[test]
    fn a_client_without_an_answer_goes_on_as_another_process() {
        let operation = |begun, step, outcome| Operation {
            client: 7,
            member: 0,
            begun,
            ended: begun + 1,
            request: Request::Txn(Txn::of(vec![step])),
            outcome,
        };
        let done =
            || Outcome::Done(Answer { succeeded: true, results: vec![StepResult::Put], ..Answer::default() });
        let put = |key: &str| Step::Put(key.into(), "#1".into(), 0);
        let text = edn(&[
            operation(1, put("a"), Outcome::Unknown("deadline".into())),
            operation(3, put("a"), done()),
            operation(5, put("gone"), done()),
            operation(7, Step::Delete("gone".into()), done()),
        ]);
        let processes: Vec<_> =
            text.lines().filter_map(|line| line.split(":process ").nth(1)?.chars().next()).collect();
        assert_eq!(processes, ['0', '0', '1', '1'], "{text}");
    }
}
