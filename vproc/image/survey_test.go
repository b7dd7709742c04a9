package image

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// changing is a process of testdata/changing.c.
type changing struct {
	*testing.T
	cmd       *exec.Cmd
	host      *Host
	inspector *inspect.Inspector
	streams   [3]int // its ends
	ask       *os.File
	answers   *bufio.Reader
	socket    int // the peer of its descriptor 3
}

func startChanging(t *testing.T) *changing {
	needAMD64(t)
	testkit.NeedRoot(t, "it traces and loads BPF programs")
	if _, err := os.Stat("/sys/kernel/btf/vmlinux"); err != nil {
		t.Skip("skipped: the kernel has no BTF")
	}
	program := testkit.Dir(t) + "/changing"
	if out, err := exec.Command(testkit.Program(t, "gcc"), "-w", "-pthread", "-o", program, "testdata/changing.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	inspector, err1 := inspect.Load()
	in, ask, err2 := os.Pipe()
	told, out, err3 := os.Pipe()
	ends, err4 := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, errors.Join(err1, err2, err3, err4))
	theirs := os.NewFile(uintptr(ends[1]), "socket")
	c := &changing{T: t, cmd: exec.Command(program), host: plainHost(t), inspector: inspector, ask: ask,
		answers: bufio.NewReader(told), socket: ends[0], streams: [3]int{int(in.Fd()), int(out.Fd()), int(out.Fd())}}
	c.cmd.Stdin, c.cmd.Stdout, c.cmd.Dir, c.cmd.ExtraFiles = in, out, "/", []*os.File{theirs}
	testkit.Must(t, errors.Join(c.cmd.Start(), theirs.Close()))
	t.Cleanup(func() {
		_, _ = c.cmd.Process.Kill(), c.cmd.Wait()
		_ = errors.Join(in.Close(), ask.Close(), told.Close(), out.Close(), unix.Close(ends[0]))
		inspector.Close()
	})
	c.do("v")
	return c
}

func (c *changing) do(commands string) {
	c.Helper()
	for _, command := range commands {
		fmt.Fprintf(c.ask, "%c", command)
		if got, err := c.answers.ReadString('\n'); got != "ok\n" {
			c.Fatalf("command %c: %q, %v", command, got, err)
		}
	}
}

// take describes the parked process, and calls use while it is frozen.
func (c *changing) take(v *Survey, use func(*Snapshot) error) error {
	defer v.Close()
	own, err := proc.PrivilegesOf(os.Getpid())
	testkit.Must(c.T, err)
	return sys.OnThread(func() error {
		p, err := Seize(c.Context(), c.cmd.Process.Pid, nil)
		if err != nil {
			return err
		}
		var s *Snapshot
		if err = p.Park(false); err == nil {
			s, err = Take(p, v, own.Filters, Leaving{})
		}
		if err == nil {
			defer s.Close()
			err = use(s)
		}
		return errors.Join(err, p.Release())
	})
}

// A change of whole areas just before the freeze does not show in maps. The snapshot has it without reading smaps.
func TestAreasWithoutSmaps(t *testing.T) {
	c := startChanging(t)
	var quick, slow *Snapshot
	v := c.host.Survey(c.cmd.Process.Pid, c.inspector)
	c.do("ca")
	testkit.Must(t, c.take(v, func(s *Snapshot) error { quick = s; return nil }))
	testkit.Must(t, c.take(c.host.Survey(c.cmd.Process.Pid, nil), func(s *Snapshot) error { slow = s; return nil }))
	if quick.counted || !slow.counted || quick.others.listed == nil || slow.others.listed != nil {
		t.Error("the snapshots were not taken in different ways")
	}
	if !slices.EqualFunc(quick.Areas, slow.Areas, func(a, b *Area) bool { return proto.Equal(a, b) }) {
		t.Errorf("the areas are\n%v\nbut smaps has\n%v", quick.Areas, slow.Areas)
	}
	for start, want := range map[uint64]struct {
		flag string
		size int64
	}{1 << 44: {"dc", 16 << 20}, 1 << 43: {"lo", hugeSize}} {
		a := quick.Areas[slices.IndexFunc(quick.Areas, func(a *Area) bool { return a.Start == start })]
		size := sizeOf(slices.DeleteFunc(slices.Clone(quick.pages), func(r sys.PageRegion) bool { return r.Start-start >= a.size() }))
		if !a.has(want.flag) || size == 0 || size > want.size {
			t.Errorf("%v has %d bytes; want %+v at most", a, size, want)
		}
	}
}

// A descriptor that an unrelated process receives just before the freeze is found.
func TestDescriptorPassedAfterSurvey(t *testing.T) {
	c := startChanging(t)
	v := c.host.Survey(c.cmd.Process.Pid, c.inspector)
	c.do("pc")
	oob := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(c.socket, make([]byte, 1), oob, unix.MSG_CMSG_CLOEXEC)
	testkit.Must(t, err)
	fds, _ := sys.Rights(oob[:n])
	nothing := func(*Snapshot) error { return nil }
	if err := c.take(v, nothing); !strings.Contains(fmt.Sprint(err), fmt.Sprint("shared with process ", os.Getpid())) {
		t.Errorf("while this process has the eventfd: %v", err)
	}
	// All eventfds have the same inode.
	other, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	testkit.Must(t, errors.Join(err, unix.Close(fds[0])))
	defer func() { _ = unix.Close(other) }()
	testkit.Must(t, c.take(c.host.Survey(c.cmd.Process.Pid, c.inspector), nothing))
}

func TestMountTableChanges(t *testing.T) {
	testkit.NeedRoot(t, "it mounts")
	dir := t.TempDir()
	testkit.Must(t, sys.OnThread(func() error {
		unshare := func() error {
			return errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
		}
		if err := unshare(); err != nil {
			return err
		}
		var host Host
		for name, change := range map[string]func() error{
			"nothing":   func() error { return nil },
			"mount":     func() error { return unix.Mount("none", dir, "tmpfs", 0, "") },
			"namespace": unshare,
		} {
			table, err := host.readMounts(unix.Gettid())
			if err = errors.Join(err, change()); err != nil {
				return err
			}
			if got := table.current(unix.Gettid()); got != (name == "nothing") {
				t.Errorf("after a change of %s, current is %v", name, got)
			}
			next, err := host.readMounts(unix.Gettid())
			if err != nil {
				return err
			}
			if reused := next.mountFacts == table.mountFacts; reused != (name == "nothing") {
				t.Errorf("after a change of %s, reuse of the parsed table is %v", name, reused)
			}
			_, _ = table.file.Close(), next.file.Close()
		}
		return nil
	}))
}

// A task that was occupied in advance gives way if the process has memory there. It has more threads than run at once.
func TestRestoreIntoOccupiedTask(t *testing.T) {
	c := startChanging(t)
	c.do("c")
	var image bytes.Buffer
	testkit.Must(t, c.take(c.host.Survey(c.cmd.Process.Pid, c.inspector), func(s *Snapshot) error { return s.Save(&image) }))
	_, _ = c.cmd.Process.Kill(), c.cmd.Wait()

	in, err := ReadHead(&image)
	testkit.Must(t, err)
	program, path, err := IdleProgram("ssi-idle")
	testkit.Must(t, err)
	defer func() { _ = program.Close() }()
	pid, pidfd, err := sys.Start(&sys.Program{File: path, Argv: []string{"idle"}, Files: c.streams[:], PID: in.Process.PID()})
	testkit.Must(t, err)
	defer func() {
		_, _ = unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0), unix.Waitid(unix.P_PIDFD, pidfd, nil, unix.WEXITED, nil)
		_ = unix.Close(pidfd)
	}()
	testkit.Must(t, sys.OnThread(func() error {
		p, err := Seize(t.Context(), pid, nil)
		if err != nil {
			return err
		}
		if err = Occupy(p); err == nil && p.Workshop() != usualWorkshop {
			err = fmt.Errorf("the workshop is at %#x", p.Workshop())
		}
		if err == nil {
			err = restore(t.Context(), p, in, nil)
		}
		if err != nil {
			p.Kill()
			return err
		}
		return p.Release()
	}))
	c.do("v")
	areas, err := areasOf(pid, "maps")
	tids, _ := proc.Numbers(pathOf(pid, "task"))
	if err != nil || len(tids) != 41 || slices.ContainsFunc(areas, func(a area) bool { return a.Start > usualWorkshop && a.Start < 2*usualWorkshop }) {
		t.Errorf("%d threads, %v; the areas are %v", len(tids), err, described(areas))
	}
}

func TestOutline(t *testing.T) {
	c := startChanging(t)
	c.do("c")
	var sent bytes.Buffer
	outline, err := Outline(c.cmd.Process.Pid)
	testkit.Must(t, errors.Join(err, WriteOutline(&sent, outline)))
	got, err := ReadOutline(&sent)
	testkit.Must(t, err)
	testkit.Must(t, c.take(c.host.Survey(c.cmd.Process.Pid, nil), func(s *Snapshot) error {
		streams := slices.DeleteFunc(slices.Clone(s.Files), func(f *File) bool { return f.Stream == 0 })
		if !slices.EqualFunc(got.Files, streams, func(a, b *File) bool { return a.Kind == b.Kind && a.Stream == b.Stream }) ||
			!proto.Equal(got.Credentials, s.Credentials) || !bytes.Equal(got.Threads[0].Name, s.Threads[0].Name) {
			t.Errorf("the outline is %v; the streams are %v", got, streams)
		}
		return nil
	}))
}

func FuzzOutline(f *testing.F) {
	var b bytes.Buffer
	testkit.Must(f, WriteOutline(&b, &Process{Credentials: &Credentials{Users: make([]uint64, 4)}}))
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if p, err := ReadOutline(bytes.NewReader(data)); err == nil && len(p.Credentials.Users) != 4 {
			t.Errorf("%v", p)
		}
	})
}
