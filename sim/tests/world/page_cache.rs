//! Read faults affect only reads that reach the disk. The page cache keeps wrong data.

use squall_sim::{DiskFaults, Simulation};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

fn first_page(flags: i32) -> std::io::Result<Vec<u8>> {
    let mut page = vec![0; 4096];
    OpenOptions::new().read(true).custom_flags(flags).open("/file")?.read_exact_at(&mut page, 0)?;
    Ok(page)
}

#[test]
fn a_wrong_read_stays_in_the_cache_and_a_direct_read_passes_it() {
    Simulation::new(1)
        .run(|world| {
            let host = world.add_host("host");
            let own = host.clone();
            let program = move || {
                let content: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
                fs::write("/file", &content).unwrap();
                own.set_disk_faults(DiskFaults { misdirected_read: 1.0, ..DiskFaults::default() });
                let wrong = first_page(0).unwrap();
                assert_ne!(wrong, content[..4096]);
                assert_eq!(first_page(0).unwrap(), wrong);
                assert_eq!(first_page(libc::O_DIRECT).unwrap(), content[..4096]);

                own.set_disk_faults(DiskFaults { read_error: 1.0, ..DiskFaults::default() });
                fs::write("/file", &content[..4096]).unwrap();
                assert!(first_page(0).is_ok() && first_page(libc::O_DIRECT).is_err());

                own.set_disk_faults(DiskFaults::default());
                assert!(own.break_sector("/file") && first_page(0).is_err());
                fs::write("/file", &content[..4096]).unwrap();
                assert!(first_page(libc::O_DIRECT).is_ok());
            };
            host.start("program", program).wait();
        })
        .expect();
}
