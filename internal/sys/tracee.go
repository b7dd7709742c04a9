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

// AwaitStop waits until a tracee has stopped or ended, and leaves that event pending. Of an end, the status shows only
// whether a signal has caused it, and which. The parent hears nothing until the tracer calls wait(2).
func AwaitStop(pid int) (unix.WaitStatus, error) {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOWAIT|unix.WALL, nil)
	return statusOf(&info), err
}

// TakeStop takes a pending stop, and returns 0 if there is none. The kernel sets info.Signo in the same call. Until
// then, the death of the tracer would deliver the signal of that stop (wait_task_stopped in kernel/exit.c).
func TakeStop(pid int, info *unix.Siginfo) unix.WaitStatus {
	if unix.Waitid(unix.P_PID, pid, info, unix.WSTOPPED|unix.WNOHANG|unix.WALL, nil) != nil {
		return 0
	}
	return statusOf(info)
}

func statusOf(info *unix.Siginfo) unix.WaitStatus {
	const killed, trapped, offStatus = 2, 4, 24 // CLD_KILLED; CLD_TRAPPED, below which are the ends; of si_status
	switch status := *(*unix.WaitStatus)(unsafe.Add(unsafe.Pointer(info), offStatus)); {
	case info.Code >= trapped:
		return status<<8 | 0x7f
	case info.Code >= killed:
		return status
	}
	return 0
}
