//! The file `BOOTS`, which counts a node's starts.

use std::io;
use std::path::Path;

use rivven_core_types::Vfs;

const FILE_NAME: &str = "BOOTS";
const MAX_FILE_BYTES: usize = 64;

/// Returns the boot id of the last start, or `None` if there is no file.
pub(crate) fn load(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<Option<u64>> {
    let path = data_dir.join(FILE_NAME);
    if !vfs.exists(&path)? {
        return Ok(None);
    }
    let bytes = vfs.read_file(&path, MAX_FILE_BYTES)?;
    let boot_id = String::from_utf8_lossy(&bytes).trim().parse();
    boot_id.map(Some).map_err(|_| {
        let text = format!("{} is corrupt: it must hold one number", path.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// Durably replaces the file.
pub(crate) fn store(vfs: &dyn Vfs, data_dir: &Path, boot_id: u64) -> io::Result<()> {
    let text = format!("{boot_id}\n");
    vfs.write_file_atomically(&data_dir.join(FILE_NAME), text.as_bytes())
}
