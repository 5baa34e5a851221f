//! O_DIRECT writes use the worker's io_uring. A completion alone must wake an idle worker, and the
//! worker must not sleep after it has made the fiber ready.

use squall_hook as _;
use squall_iomanager::IoManager;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::mpsc;
use std::time::Duration;

const BLOCK: usize = 4096;
const ROUNDS: u64 = 1000;

#[repr(align(4096))]
struct Blocks([u8; 16 * BLOCK]);

#[test]
fn direct_writes_wake_their_fibers() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let manager = IoManager::new(1, false).unwrap();
    let (sender, answer) = mpsc::channel();
    manager.spawn(move || {
        let blocks = Box::new(Blocks([5; 16 * BLOCK]));
        let options = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
            .open(&path);
        let file = match options {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                squall_test_support::skip!("this file system knows no O_DIRECT");
                return sender.send(None).unwrap();
            }
            Err(error) => panic!("{error}"),
        };
        // The kernel handles appends and overwrites differently.
        for round in 0..ROUNDS {
            file.write_all_at(&blocks.0, round * blocks.0.len() as u64).unwrap();
            file.write_all_at(&blocks.0[..BLOCK], 0).unwrap();
        }
        sender.send(Some(std::fs::read(&path).unwrap())).unwrap();
    });
    let content = answer.recv_timeout(Duration::from_secs(120)).expect("the fiber was left asleep");
    if let Some(content) = content {
        assert!(
            content.len() as u64 == ROUNDS * 16 * BLOCK as u64
                && content.iter().all(|byte| *byte == 5)
        );
    }
    manager.stop();
}
