//! A file system for each node, which can be filled on its own. It is ext4 in an image file, so
//! syncs, direct reads and a lack of space work as on a server.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::statvfs;

const DISK_BYTES: u64 = 2 << 30;

/// Gives this thread and its later children their own mounts. The kernel removes those when the
/// run ends, even by Ctrl-C.
pub fn keep_mounts_private() {
    unshare(CloneFlags::CLONE_NEWNS).expect("the run mounts file systems, so it needs root");
    run(Command::new("mount").args(["--make-rprivate", "/"]));
}

/// Unmounted on drop. The image stays.
pub struct Disk {
    dir: PathBuf,
}

impl Disk {
    pub fn mount(image: &Path, dir: PathBuf) -> Disk {
        File::create(image).unwrap().set_len(DISK_BYTES).unwrap();
        // Without blocks reserved for root, the free space is the same for every user.
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(image));
        fs::create_dir_all(&dir).unwrap();
        run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(&dir));
        fs::remove_dir(dir.join("lost+found")).unwrap();
        Disk { dir }
    }

    /// Takes all free space. The node can still use what it frees later.
    pub fn fill(&self) {
        let mut file = File::options().create(true).append(true).open(self.filler()).unwrap();
        // This fails after it has taken all that it can, except for a few blocks.
        let _ = fallocate(&file, FallocateFlags::empty(), 0, DISK_BYTES as i64);
        while file.write_all(&[1; 4096]).is_ok() {}
    }

    pub fn free(&self) {
        fs::remove_file(self.filler()).unwrap();
    }

    fn filler(&self) -> PathBuf {
        self.dir.join("filler")
    }

    /// Includes deleted files that are still open.
    pub fn used_bytes(&self) -> u64 {
        let status = statvfs(&self.dir).unwrap();
        (status.blocks() - status.blocks_free()) * status.fragment_size()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Lazy, because the node may still run.
        let _ = Command::new("umount").arg("-l").arg(&self.dir).status();
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
}
