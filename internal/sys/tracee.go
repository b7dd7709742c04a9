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

// AwaitStop waits for the next stop of a tracee, and takes that. If it has ended instead, stopped is false, and its
// parent hears nothing until the tracer calls wait(2).
func AwaitStop(pid int) (ws unix.WaitStatus, stopped bool, err error) {
	const trapped, offStatus = 4, 24 // CLD_TRAPPED, below which are the ends; of si_status
	for {
		var info unix.Siginfo
		if err := unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOWAIT|unix.WALL, nil); err != nil ||
			info.Code < trapped {
			return 0, false, err
		}
		if unix.Waitid(unix.P_PID, pid, &info, unix.WSTOPPED|unix.WNOHANG|unix.WALL, nil) == nil && info.Signo != 0 {
			return unix.WaitStatus(*(*uint32)(unsafe.Add(unsafe.Pointer(&info), offStatus))<<8 | 0x7f), true, nil
		}
	}
}
