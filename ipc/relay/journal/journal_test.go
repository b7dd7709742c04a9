package journal

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// copierEnv makes the test binary a process that copies between the ends of two inherited journals.
const copierEnv = "SSI_TEST_COPIER"

func create(t *testing.T) *Journal {
	j, err := Create([]byte("test"), align)
	testkit.Must(t, err)
	t.Cleanup(j.Close)
	return j
}

// storedEnd returns the set of a new journal, and the program's end of its pipe or socket.
func storedEnd(t *testing.T, kind string, source bool) (set []*os.File, program *os.File) {
	j, ends, err := create(t), [2]int{}, error(nil)
	if kind == "pipe" {
		err = errors.Join(unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK), j.AddStage(source, false))
	} else {
		ends, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	}
	if testkit.Must(t, err); !source {
		ends[0], ends[1] = ends[1], ends[0]
	}
	for _, fd := range []int{j.fd(), ends[0], -1, j.stage[0], j.stage[1]} {
		if fd < 0 {
			fd = j.fd()
		}
		own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		testkit.Must(t, err)
		set = append(set, os.NewFile(uintptr(own), "stored"))
	}
	testkit.Must(t, unix.FcntlFlock(j.file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}))
	program = os.NewFile(uintptr(ends[1]), "program")
	t.Cleanup(func() { keeper.CloseAll(append(set, program, os.NewFile(uintptr(ends[0]), "end"))) })
	return set, program
}

func inherit(t *testing.T, first uintptr) (*Journal, int) {
	var set []*os.File
	for i := range uintptr(5) {
		set = append(set, os.NewFile(first+i, "stored"))
	}
	j, files, _, err := Open(set)
	testkit.Must(t, err)
	testkit.Must(t, j.Recover(t.Context()))
	return j, files.End
}

func copyForever(t *testing.T, pipe bool) {
	from, source := inherit(t, 3)
	to, sink := inherit(t, 8)
	check := func(err error, fd int, event int16) {
		if errors.Is(err, unix.EAGAIN) {
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: event}}, -1)
		} else {
			testkit.Must(t, err)
		}
	}
	m, _ := from.Received()
	var err error
	if pipe {
		m.Data, err = from.Unlogged()
		testkit.Must(t, err)
	}
	testkit.Must(t, from.Append(false, m.Data))
	for {
		from.Acknowledge(to.Inbound().Offset)
		data, _ := from.From(to.Inbound().Offset)
		switch rest, _ := to.Rest(data); {
		case len(data) == 0:
			if pipe {
				m.Data, err = from.ReadPipe(source, 0)
			} else {
				m, err = from.Receive(source, func(b []byte) (int, error) { return len(b), nil })
			}
			check(errors.Join(err, from.Append(false, m.Data)), source, unix.POLLIN)
		case len(rest) == 0:
			to.Advance(func(in *Inbound) { in.Offset += uint64(len(data)) })
		case pipe:
			_, err = to.WritePipe(sink, rest)
			check(err, sink, unix.POLLOUT)
		default:
			_, err = to.Send(sink, rest, nil, nil, 0)
			check(err, sink, unix.POLLOUT)
		}
	}
}

// TestKills kills a copying process many times, mostly inside its transfers.
func TestKills(t *testing.T) {
	if kind := os.Getenv(copierEnv); kind != "" {
		copyForever(t, kind == "pipe")
	}
	for _, kind := range []string{"pipe", "socket"} {
		t.Run(kind, func(t *testing.T) {
			var writer sync.WaitGroup
			t.Cleanup(writer.Wait)
			from, w := storedEnd(t, kind, true)
			to, r := storedEnd(t, kind, false)
			writer.Go(func() {
				for noise, err := rand.NewChaCha8([32]byte{}), error(nil); err == nil; {
					_, err = io.CopyN(w, noise, 1+rand.Int64N(2<<rand.N(16)))
				}
			})
			noise := rand.NewChaCha8([32]byte{})
			for round := range 50 {
				copier := exec.Command(os.Args[0], "-test.run=^TestKills$")
				copier.Env, copier.ExtraFiles, copier.Stdout = []string{copierEnv + "=" + kind}, append(from, to...), os.Stdout
				testkit.Must(t, copier.Start())
				got := make([]byte, 300<<10+rand.N(align)) // more than the kernel buffers
				_, err := io.ReadFull(r, got)
				_, _ = copier.Process.Kill(), copier.Wait()
				want := make([]byte, len(got))
				if _, _ = noise.Read(want); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("wrong data after %d kills: %v", round, err)
				}
			}
		})
	}
}

func TestKilledDeputy(t *testing.T) {
	j := create(t)
	_, err := j.WriteAs(sys.Identity{Self: true}, sys.Call{Nr: unix.SYS_EXIT})
	if again := j.Recover(t.Context()); !errors.Is(err, ErrUnknown) || !errors.Is(again, ErrUnknown) {
		t.Errorf("got %v, and after a restart %v", err, again)
	}
}

func TestTrim(t *testing.T) {
	j := create(t)
	data := bytes.Repeat([]byte("x"), len(j.log)/2+7)
	for range 4 {
		testkit.Must(t, j.Append(false, data))
		total, _ := j.Logged()
		j.Acknowledge(total - 100)
		j.Trim()
		first, _ := j.From(total - 100)
		second, _ := j.From(total - 100 + uint64(len(first)))
		var st unix.Stat_t
		testkit.Must(t, unix.Fstat(j.fd(), &st))
		if got := string(first) + string(second); got != string(data[:100]) || st.Blocks*512 > 4*align {
			t.Fatalf("the log has %q in %d blocks", got, st.Blocks)
		}
	}
}

// A daemon can be killed at any point of a large read, and its successor while it completes that read.
func TestTornReadIsCompleted(t *testing.T) {
	sent := make([]byte, align)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	for _, copied := range []int{-1, 0, 2 * sys.PipeBuffer, align} {
		j := create(t)
		testkit.Must(t, errors.Join(j.AddStage(true, false), j.resizeStage(align)))
		_, err := unix.Write(j.stage[1], sent)
		if testkit.Must(t, err); copied >= 0 {
			j.head.spliceAt, j.head.staged = int64(len(j.buffer)+4), align
			j.setReading(true)
			_, err = unix.Read(j.stage[0], j.spliced()[:copied])
			testkit.Must(t, err)
		}
		for range 2 {
			j.Trim()
			if got, err := j.Unlogged(); err != nil || !bytes.Equal(got, sent) {
				t.Errorf("after %d bytes: got %d bytes and error %v; want all", copied, len(got), err)
			}
		}
		if size, _ := unix.FcntlInt(uintptr(j.stage[0]), unix.F_GETPIPE_SZ, 0); size != os.Getpagesize() {
			t.Errorf("after %d bytes: the staging pipe holds %d bytes; want one buffer", copied, size)
		}
	}
}

// The log of an exported journal may have wrapped around, and its current data may be partly written.
func TestExport(t *testing.T) {
	old, next := create(t), create(t)
	testkit.Must(t, old.Append(false, make([]byte, len(old.log)-3)))
	old.Acknowledge(uint64(len(old.log) - 3))
	testkit.Must(t, old.Append(true, []byte("wrapped")))
	old.Advance(func(in *Inbound) { in.Offset = 77 })
	old.wrote(2)
	testkit.Must(t, next.Import(old.Export()))
	first, _ := next.From(uint64(len(old.log) - 3))
	second, _ := next.From(uint64(len(old.log)))
	rest, begun := next.Rest([]byte("data"))
	if got := string(first) + string(second); got != "wrapped" || !next.Finished() || next.Inbound().Offset != 77 ||
		string(rest) != "ta" || !begun {
		t.Errorf("the log has %q; %q remains of the data at %d", got, rest, next.Inbound().Offset)
	}
}
