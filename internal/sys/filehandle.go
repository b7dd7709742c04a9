package sys

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// FileHandle is the kernel's struct file_handle, with room for the largest handle (MAX_HANDLE_SZ).
type FileHandle struct {
	size uint32
	Type int32
	data [128]byte
}

// Bytes returns the opaque part of the handle.
func (h *FileHandle) Bytes() []byte { return h.data[:h.size] }

// Load sets h to the handle of a name in a directory, or of dir itself if name is empty. Unlike unix.NameToHandleAt,
// it takes one system call for handles above 32 bytes too, such as those of overlayfs.
func (h *FileHandle) Load(dir int, name string) error {
	path, err := unix.BytePtrFromString(name)
	if err != nil {
		return err
	}
	var mountID int32
	h.size = uint32(len(h.data))
	_, _, e := unix.Syscall6(unix.SYS_NAME_TO_HANDLE_AT, uintptr(dir), uintptr(unsafe.Pointer(path)),
		uintptr(unsafe.Pointer(h)), uintptr(unsafe.Pointer(&mountID)), unix.AT_EMPTY_PATH, 0)
	if e != 0 {
		h.size = 0
		return e
	}
	return nil
}
