//! Reads the utilization of this machine's NVIDIA GPUs by running `nvidia-smi`, the NVML CLI that
//! ships with the driver. Calling NVML directly would need unsafe code, and a driver that hangs or
//! crashes would take the node process down with it.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The timeout for a reading. Without persistence mode, the driver reinitializes on every call,
/// which takes seconds.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum output size. There's one line per GPU or process, each under 100 bytes.
const OUTPUT_BYTES_MAX: usize = 1024 * 1024;

/// The utilization of all GPUs, or why it can't be read.
type Reading = Result<Vec<GpuUse>, String>;

/// One GPU's utilization.
#[derive(Clone, PartialEq, Debug)]
pub struct GpuUse {
    /// The GPU's UUID.
    pub uuid: String,
    /// The fraction of the last second in which the GPU was busy, if the driver reports it.
    pub use_share: Option<f64>,
    /// The fraction of its memory in use, if the driver reports it.
    pub memory_share: Option<f64>,
    /// The PIDs of its compute processes.
    pub pids: Vec<u32>,
}

/// Reads GPU utilization on demand. A node should keep a single reader: a process that's stuck in
/// the driver can't be killed, and the reader won't spawn another until it has exited.
#[derive(Default)]
pub struct GpuReader {
    /// The reading in progress, if any. It keeps running if its caller is canceled.
    readings: JoinSet<Reading>,
}

impl GpuReader {
    /// Reads the utilization of all GPUs.
    ///
    /// # Errors
    /// The driver is missing or doesn't respond. The message says what to do.
    pub async fn read(&mut self) -> Result<Vec<GpuUse>, String> {
        self.start(read_with("nvidia-smi")).await
    }

    /// Starts a reading once the previous one has finished, and waits for its result.
    async fn start(&mut self, reading: impl Future<Output = Reading> + Send + 'static) -> Reading {
        let newest = async {
            // Discard the previous reading, which is stale.
            while self.readings.join_next().await.is_some() {}
            self.readings.spawn(reading);
            self.readings.join_next().await
        };
        let Ok(Some(Ok(found))) = timeout(TIMEOUT, newest).await else {
            return Err(format!("nvidia-smi did not respond within {TIMEOUT:?}"));
        };
        found
    }
}

async fn read_with(program: &str) -> Result<Vec<GpuUse>, String> {
    let gpus = "--query-gpu=uuid,utilization.gpu,memory.used,memory.total";
    let processes = "--query-compute-apps=gpu_uuid,pid";
    // Not `try_join`: that would not wait for one that hangs if the other fails.
    let (gpus, processes) = tokio::join!(query_smi(program, gpus), query_smi(program, processes));
    parse(&gpus?, &processes?)
}

async fn query_smi(program: &str, query: &str) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args([query, "--format=csv,noheader,nounits"]);
    let output = match run(command, TIMEOUT).await {
        Ok(output) => output,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(format!(
                "cannot read the GPUs of this node: install {program}, which is part of the NVIDIA driver"
            ));
        }
        Err(error) => return Err(format!("cannot run {program}: {error}")),
    };

    let response = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(response);
    }

    // `nvidia-smi` prints most of its errors to stdout.
    let text = response + &String::from_utf8_lossy(&output.stderr);
    let why = text.lines().find(|line| !line.trim().is_empty()).unwrap_or("it does not say why");
    Err(format!("{program} failed: {}", why.trim()))
}

/// Runs a command, killing its process group if it exceeds `limit`. Only returns once the processes
/// have exited, which takes longer if they're stuck in the driver.
async fn run(mut command: Command, limit: Duration) -> io::Result<Output> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.process_group(0).kill_on_drop(true).spawn()?;
    let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));

    let mut output = pin!(output_of(child));
    if let Ok(output) = timeout(limit, output.as_mut()).await {
        return output;
    }

    if let Some(group) = group {
        // If this fails, the processes are waited for as if they were stuck.
        let _ = kill_process_group(group, Signal::KILL);
    }
    let _ = output.await;
    Err(io::Error::new(ErrorKind::TimedOut, format!("it did not respond within {limit:?}")))
}

/// Reads a process's output and waits for it to exit.
async fn output_of(mut child: Child) -> io::Result<Output> {
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let (stdout, stderr) = tokio::join!(read_pipe(stdout), read_pipe(stderr));
    // This must come last. Once the child is reaped, its PID can be reused, and `run` could kill
    // the wrong group.
    let status = child.wait().await?;
    Ok(Output { status, stdout: stdout?, stderr: stderr? })
}

/// Reads a pipe to EOF or to the size limit, then closes it. A process that keeps writing then gets
/// `SIGPIPE`.
async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut bytes).await?;
    }
    if bytes.len() == OUTPUT_BYTES_MAX {
        return Err(io::Error::other("its output is too long"));
    }
    Ok(bytes)
}

/// Parses a line for each GPU, and a line for each process on one of them.
fn parse(gpus: &str, processes: &str) -> Result<Vec<GpuUse>, String> {
    let processes: Vec<(&str, u32)> = processes
        .lines()
        .filter_map(|line| {
            let (uuid, pid) = line.split_once(',')?;
            Some((uuid.trim(), pid.trim().parse::<u32>().ok()?))
        })
        .collect();

    let parse_gpu = |line: &str| {
        let fields: Vec<&str> = line.split(',').map(str::trim).collect();
        let [uuid, busy, used_memory, total_memory] = fields[..] else {
            return Err(format!("cannot read the output of nvidia-smi: {line}"));
        };

        // Treat anything but a number as absent, because some GPUs report `[N/A]`.
        let number = |text: &str| text.parse::<f64>().ok();
        let pids = processes.iter().filter(|(gpu, _)| *gpu == uuid).map(|(_, pid)| *pid);
        Ok(GpuUse {
            uuid: uuid.to_owned(),
            use_share: number(busy).map(|percent| percent / 100.0),
            memory_share: number(used_memory)
                .zip(number(total_memory))
                .map(|(used, total)| used / total),
            pids: pids.collect(),
        })
    };
    gpus.lines().filter(|line| !line.trim().is_empty()).map(parse_gpu).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;
    use tokio::sync::oneshot;

    #[test]
    fn each_gpu_has_its_use_and_its_processes() {
        let gpus = "GPU-5f, 97, 61440, 81920\nGPU-a1, [N/A], [N/A], [N/A]\n";
        let processes = "GPU-5f, 4211\nGPU-a1, 977\nGPU-5f, 4300\n";
        let gpu = |uuid: &str, use_share, memory_share, pids: &[u32]| GpuUse {
            uuid: uuid.to_owned(),
            use_share,
            memory_share,
            pids: pids.to_vec(),
        };
        let busy = gpu("GPU-5f", Some(0.97), Some(0.75), &[4211, 4300]);
        assert_eq!(parse(gpus, processes).unwrap(), [busy, gpu("GPU-a1", None, None, &[977])]);
        assert_eq!(parse("", "").unwrap(), []);
        for wrong in ["No devices were found\n", "GPU-5f, 97\n", "\u{fffd}\0"] {
            let refused = parse(wrong, "").unwrap_err();
            assert!(refused.ends_with(wrong.trim_end()), "{refused}");
        }
    }

    #[tokio::test]
    async fn without_a_driver_the_error_says_so() {
        let missing = read_with("no-such-nvidia-smi").await.unwrap_err();
        assert!(missing.contains("install no-such-nvidia-smi"), "{missing}");
        let broken = read_with("false").await.unwrap_err();
        assert_eq!(broken, "false failed: it does not say why");
    }

    #[tokio::test(start_paused = true)]
    async fn hung_driver_is_not_queried_again_until_it_responds() {
        let (response, answered) = oneshot::channel::<Reading>();
        let mut reader = GpuReader::default();
        let stuck = reader.start(async { answered.await.unwrap() });
        // The caller is canceled, as happens when the session with the leader ends.
        assert!(timeout(Duration::from_secs(1), stuck).await.is_err());
        for _ in 0..3 {
            let refused = reader.start(ready(Ok(Vec::new()))).await.unwrap_err();
            assert_eq!(refused, "nvidia-smi did not respond within 8s");
        }
        response.send(Err("a late answer".to_owned())).unwrap();
        assert_eq!(reader.start(ready(Ok(Vec::new()))).await, Ok(Vec::new()));
    }

    #[tokio::test]
    async fn hung_process_is_killed_with_its_children() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 60 & wait"]);
        // `sleep` inherits the pipes, so this only returns early if it's killed too.
        let ended = timeout(Duration::from_secs(30), run(command, Duration::from_millis(300)));
        assert_eq!(ended.await.unwrap().unwrap_err().kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn endless_output_is_cut_off_at_the_limit() {
        let refused = run(Command::new("yes"), Duration::from_secs(30)).await.unwrap_err();
        assert_eq!(refused.to_string(), "its output is too long");
    }
}
