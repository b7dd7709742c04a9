package sys

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

// PeekStop is a thread that the calling one traces and that has stopped, or 0; status is its signal, and above that
// its event of ptrace(2). The stop is not taken, so the thread keeps its signal if the tracer is killed.
func PeekStop() (tid, status int, err error) {
	var info unix.Siginfo
	err = unix.Waitid(unix.P_ALL, 0, &info, unix.WSTOPPED|unix.WNOWAIT|unix.WNOHANG|unix.WCLONE|unix.WNOTHREAD, nil)
	b := (*[SiginfoSize]byte)(unsafe.Pointer(&info))
	return int(binary.NativeEndian.Uint32(b[16:])), int(binary.NativeEndian.Uint32(b[24:])), err
}

// WriteMemory writes b to addr of a thread, where that could itself.
func WriteMemory(tid int, addr uint64, b []byte) error {
	local := []unix.Iovec{{Base: unsafe.SliceData(b)}}
	local[0].SetLen(len(b))
	n, err := unix.ProcessVMWritev(tid, local, []unix.RemoteIovec{{Base: uintptr(addr), Len: len(b)}}, 0)
	if err == nil && n < len(b) {
		return unix.EFAULT
	}
	return err
}
