package lock

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

// record is a lock as fcntl(2) takes it.
func record(l Lock) *unix.Flock_t {
	r := &unix.Flock_t{Type: [...]int16{unix.F_UNLCK, unix.F_RDLCK, unix.F_WRLCK}[l.Type], Start: int64(l.Start)}
	if l.End != math.MaxInt64 {
		r.Len = int64(l.End - l.Start + 1)
	}
	return r
}

// kernelLocks is the locks of an open file, from its fdinfo (proc_pid_fdinfo(5)).
func kernelLocks(t *testing.T, f *os.File) (all []string) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", f.Fd()))
	testkit.Must(t, err)
	for line := range strings.Lines(string(text)) {
		if w := strings.Fields(line); len(w) == 9 && w[0] == "lock:" {
			all = append(all, strings.Join([]string{w[2], w[4], w[7], w[8]}, " "))
		}
	}
	slices.Sort(all)
	return all
}

// tableLocks is the locks of an owner, in the same words.
func tableLocks(table *Table, of Lock) (all []string) {
	for _, l := range table.Locks("f") {
		kind, end := "OFDLCK", fmt.Sprint(l.End)
		if l.Flock {
			kind, l.Start = "FLOCK", 0
		}
		if l.Flock || l.End == math.MaxInt64 {
			end = "EOF"
		}
		if l.Node == of.Node && l.Owner == of.Owner {
			all = append(all, fmt.Sprint(kind, " ", [...]string{"", "READ", "WRITE"}[l.Type], " ", l.Start, " ", end))
		}
	}
	slices.Sort(all)
	return all
}

// Four owners on two nodes do the same to a table and to a real file: the answers, and all locks, must be the same.
func TestAgainstTheKernel(t *testing.T) {
	for seed := range uint64(20) {
		r, table := rand.New(rand.NewPCG(seed, 0)), New()
		path := filepath.Join(t.TempDir(), "f")
		var files [4]*os.File
		for i := range files {
			f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
			testkit.Must(t, err)
			t.Cleanup(func() { f.Close() })
			files[i] = f
		}
		for step := range 1000 {
			who := r.IntN(2 + int(seed%3))
			l := Lock{Node: id.Node(1 + who%2), Owner: uint64(who / 2), Start: r.Uint64N(40), Type: Type(r.IntN(3)),
				Flock: r.IntN(4) == 0}
			if l.End = l.Start + r.Uint64N(6); r.IntN(12) == 0 {
				l.End = math.MaxInt64
			}
			fd, where := files[who].Fd(), fmt.Sprintf("seed %d, step %d, %+v", seed, step, l)
			var want error
			if l.Flock {
				want = unix.Flock(int(fd), [...]int{unix.LOCK_UN, unix.LOCK_SH, unix.LOCK_EX}[l.Type]|unix.LOCK_NB)
			} else {
				if l.Type != Unlock {
					found := record(l)
					testkit.Must(t, unix.FcntlFlock(fd, unix.F_OFD_GETLK, found))
					got, _ := table.Test("f", l)
					mine := record(got)
					if mine.Type != found.Type || got.Type != Unlock && (mine.Start != found.Start || mine.Len != found.Len) {
						t.Fatalf("%s: in the way is %+v; the kernel says %+v", where, got, found)
					}
				}
				want = unix.FcntlFlock(fd, unix.F_OFD_SETLK, record(l))
			}
			if errors.Is(want, unix.EAGAIN) {
				want = ErrConflict
			}
			if _, err := table.Set("f", l); !errors.Is(err, want) {
				t.Fatalf("%s: %v; the kernel says %v", where, err, want)
			}
			if got, want := tableLocks(table, l), kernelLocks(t, files[who]); !slices.Equal(got, want) {
				t.Fatalf("%s: its locks are %q; the kernel has %q", where, got, want)
			}
			if n := table.Count(1) + table.Count(2); n != len(table.Locks("f")) {
				t.Fatalf("%s: a count of %d for %v", where, n, table.Locks("f"))
			}
		}
		// A mirror that is filled by force has the same locks.
		mirror := New()
		for _, l := range slices.Backward(table.Locks("f")) {
			mirror.Force("f", l)
		}
		order := func(a, b Lock) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) }
		got, want := mirror.Locks("f"), table.Locks("f")
		slices.SortFunc(got, order)
		if slices.SortFunc(want, order); !slices.Equal(got, want) {
			t.Fatalf("seed %d: the mirror has %v, want %v", seed, got, want)
		}
	}
}
