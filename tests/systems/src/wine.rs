//! Adds a rule of Windows that Wine lacks: a read fails if another handle has locked its range exclusively.
//!
//! The standard library reads files with `NtReadFile`, so this module replaces that entry in the program's import table. See
//! the remarks in <https://learn.microsoft.com/en-us/windows/win32/api/fileapi/nf-fileapi-lockfileex>.
#![allow(unsafe_code)]

use std::ffi::c_void;
use std::sync::OnceLock;

type Pointer = *mut c_void;
type ReadFile =
    unsafe extern "system" fn(Pointer, Pointer, Pointer, Pointer, Pointer, Pointer, u32, *const u64, Pointer) -> u32;

const FILE_CURRENT: u32 = 1;
const FILE_TYPE_DISK: u32 = 1;
const LOCKFILE_FAIL_IMMEDIATELY: u32 = 1;
const PAGE_READWRITE: u32 = 4;
const STATUS_FILE_LOCK_CONFLICT: u32 = 0xC000_0054;

/// The layout of `OVERLAPPED` on a 64-bit system.
#[derive(Default)]
#[repr(C)]
struct Overlapped {
    internal: [u64; 2],
    offset: u64,
    event: u64,
}

unsafe extern "system" {
    #[link_name = "__imp_NtReadFile"]
    static mut IMPORTED_READ: ReadFile;
    fn GetFileType(file: Pointer) -> u32;
    fn LockFileEx(file: Pointer, flags: u32, reserved: u32, low: u32, high: u32, start: *mut Overlapped) -> i32;
    fn SetFilePointerEx(file: Pointer, distance: i64, position: *mut u64, origin: u32) -> i32;
    fn UnlockFileEx(file: Pointer, reserved: u32, low: u32, high: u32, start: *mut Overlapped) -> i32;
    fn VirtualProtect(address: Pointer, size: usize, protection: u32, previous: *mut u32) -> i32;
}

static WINE_READ: OnceLock<ReadFile> = OnceLock::new();

/// Installs the rule. Call this before the program starts a thread.
pub(crate) fn enforce_file_locks() {
    let entry = &raw mut IMPORTED_READ;
    // SAFETY: The loader has filled the entry, and no other thread exists that could use it.
    unsafe {
        WINE_READ.get_or_init(|| entry.read());
        assert_ne!(VirtualProtect(entry.cast(), size_of::<ReadFile>(), PAGE_READWRITE, &mut 0), 0);
        entry.write(read_unless_locked);
    }
}

unsafe extern "system" fn read_unless_locked(
    file: Pointer,
    event: Pointer,
    callback: Pointer,
    context: Pointer,
    status: Pointer,
    buffer: Pointer,
    length: u32,
    offset: *const u64,
    key: Pointer,
) -> u32 {
    // SAFETY: These are the arguments of a call to `NtReadFile`, whose `offset` is null or valid.
    unsafe {
        if length > 0 && GetFileType(file) == FILE_TYPE_DISK {
            let mut start = Overlapped::default();
            match offset.as_ref() {
                Some(offset) => start.offset = *offset,
                None => _ = SetFilePointerEx(file, 0, &mut start.offset, FILE_CURRENT),
            }
            // A handle may read exactly those ranges for which it can get a shared lock.
            if LockFileEx(file, LOCKFILE_FAIL_IMMEDIATELY, 0, length, 0, &mut start) == 0 {
                return STATUS_FILE_LOCK_CONFLICT;
            }
            UnlockFileEx(file, 0, length, 0, &mut start);
        }
        WINE_READ.wait()(file, event, callback, context, status, buffer, length, offset, key)
    }
}
