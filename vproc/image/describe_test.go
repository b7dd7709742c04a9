package image

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/vproc/inject"
)

func TestParseTimer(t *testing.T) {
	entry := func(id int, notify string, clock int) string {
		return fmt.Sprintf("%d\nsignal: 14/00000000000000ab\nnotify: %s.77\nClockID: %d\n", id, notify, clock)
	}
	for notify, want := range map[string]int32{"signal/pid": 0, "none/pid": notifyNone, "signal/tid": notifyThread} {
		got, err := parseTimer(entry(3, notify, unix.CLOCK_MONOTONIC))
		event := inject.Bytes(sigevent{Value: 0xab, Signal: 14, Notify: want, TID: 77})
		if err != nil || got.Id != 3 || got.Clock != unix.CLOCK_MONOTONIC || !bytes.Equal(got.Event, event) {
			t.Errorf("%s: got %v, %v", notify, got, err)
		}
	}
	for _, bad := range []string{"3\n", entry(maxTimer+1, "signal/pid", 0), entry(3, "signal/pid", -2),
		entry(3, "signal/pid", unix.CLOCK_THREAD_CPUTIME_ID)} {
		if _, err := parseTimer(bad); err == nil {
			t.Errorf("accepted %q", bad)
		}
	}
}

func TestCredentialsIn(t *testing.T) {
	c := credentialsIn([]byte("Name:\tx\nUid:\t1\t2\t3\t4\nGid:\t5\t6\t7\t8\nGroups:\t9 10 \n" +
		"CapInh:\t01\nCapPrm:\t02\nCapEff:\t04\nCapBnd:\tff\nCapAmb:\t10\n"))
	got := fmt.Sprint(c.Users, c.Groups, c.Inheritable, c.Permitted, c.Effective, c.Bounding, c.Ambient)
	if want := "[1 2 3 4] [5 6 7 8 9 10] 1 2 4 255 16"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFilterActions(t *testing.T) {
	const filtered, other = 34, 35
	for action, fatal := range map[uint32]bool{
		unix.SECCOMP_RET_KILL_PROCESS: true, unix.SECCOMP_RET_KILL_THREAD: true, unix.SECCOMP_RET_TRAP: true,
		unix.SECCOMP_RET_ERRNO | 1: false, unix.SECCOMP_RET_USER_NOTIF: false, unix.SECCOMP_RET_LOG: false,
	} {
		filter := inject.Bytes([]unix.SockFilter{
			{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
			{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: filtered, Jf: 1},
			{Code: unix.BPF_RET | unix.BPF_K, K: action},
			{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		})
		got := [3]bool{kills(filter, filtered), kills(filter, other), notifies(filter)}
		if want := [3]bool{fatal, false, action == unix.SECCOMP_RET_USER_NOTIF}; got != want {
			t.Errorf("action %#x: kills, kills another call, notifies = %v, want %v", action, got, want)
		}
	}
}

func TestMountDevices(t *testing.T) {
	const mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n" +
		"2 1 0:300 / /srv rw - " + api.KindCFS + " ssi rw\n" +
		"3 1 0:41 / /dev/shm rw - tmpfs tmpfs rw\n" +
		"4 3 0:42 / /dev/shm rw - fuse.ssi ssi rw\n" +
		"5 1 0:43 / /mnt rw - fuse.sshfs host rw\n"
	want := map[uint64]bool{unix.Mkdev(0, 300): true}
	if got := CFSDevices(mounts); !maps.Equal(got, want) {
		t.Errorf("CFSDevices = %v, want %v", got, want)
	}
	want[unix.Mkdev(0, 42)] = true
	if got := LockingDevices(mounts); !maps.Equal(got, want) {
		t.Errorf("LockingDevices = %v, want %v", got, want)
	}
}

func TestAreasOf(t *testing.T) {
	f, err := sys.MemoryFile("two words", 0, make([]byte, 4*pageSize))
	testkit.Must(t, err)
	defer func() { _ = f.Close() }()
	memory, err := unix.Mmap(int(f.Fd()), pageSize, 3*pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	testkit.Must(t, err)
	defer func() { _ = unix.Munmap(memory) }()
	memory[0] = 1

	all, err := areasOf(os.Getpid(), "smaps")
	i := slices.IndexFunc(all, func(a area) bool { return a.name == "/memfd:two words (deleted)" })
	if err != nil || i < 0 {
		t.Fatalf("the mapping is not listed: %v", err)
	}
	if a := all[i]; a.size() != 3*pageSize || a.Offset != pageSize || a.written != pageSize || !a.has("wr") || a.has("sh") {
		t.Errorf("got %v with %d bytes written", a.Area, a.written)
	}
}

func TestGap(t *testing.T) {
	areas := []*Area{{Start: 20 * pageSize, End: 30 * pageSize}, {Start: 10 * pageSize, End: 15 * pageSize}}
	for _, c := range []struct{ at, size, want uint64 }{{1, 8, 1}, {1, 9, 31}, {12, 3, 16}, {12, 4, 31}, {40, 1, 40}} {
		if got := gap(areas, c.at*pageSize, c.size*pageSize) / pageSize; got != c.want {
			t.Errorf("%d pages from page %d: got page %d, want %d", c.size, c.at, got, c.want)
		}
	}
}

func TestUnfit(t *testing.T) {
	cmd := exec.Command("sleep", "600")
	testkit.Must(t, cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	refusedAfter := func(signal unix.Signal, reason string) {
		testkit.Must(t, cmd.Process.Signal(signal))
		testkit.Eventually(t, "Unfit reports: "+reason, func() bool {
			return strings.Contains(fmt.Sprint(Unfit(cmd.Process.Pid, 0)), reason)
		})
	}
	refusedAfter(unix.SIGSTOP, "send it SIGCONT")
	refusedAfter(unix.SIGKILL, "has exited")
	if err := Unfit(0, 0); !errors.Is(err, unix.ESRCH) {
		t.Errorf("a missing process: got %v, want ESRCH", err)
	}
}
