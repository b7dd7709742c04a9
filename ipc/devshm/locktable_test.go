package devshm

import (
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/cfs/lock"
	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

const testFile = 7

// lockFixture is a lockTable for one file, which a service has open too.
type lockFixture struct {
	*lockTable
	t        *testing.T
	service  int
	sessions map[id.Node]iod.Session // nil: the membership is unknown
}

func newLockFixture(t *testing.T) *lockFixture {
	file, err := sys.MemoryFile("locked", 0, nil)
	testkit.Must(t, err)
	service, err := os.OpenFile(pathOf(int(file.Fd())), os.O_RDWR, 0)
	testkit.Must(t, err)
	saved, err := journal.CreateTable()
	testkit.Must(t, err)
	t.Cleanup(func() { testkit.Must(t, errors.Join(file.Close(), service.Close(), saved.Close())) })
	f := &lockFixture{t: t, service: int(service.Fd()), sessions: map[id.Node]iod.Session{}}
	f.lockTable = &lockTable{
		session:  func(n id.Node) (iod.Session, bool) { return f.sessions[n], f.sessions != nil },
		withFile: func(_ uint64, use func(int) bool) error { use(int(file.Fd())); return nil },
	}
	testkit.Must(t, f.restore(saved))
	return f
}

// expect requests a lock on the whole file without waiting.
func (f *lockFixture) expect(n id.Node, kind lock.Type, epoch uint64, want error) {
	f.t.Helper()
	r := &lockRequest{Node: n, End: math.MaxInt64, Type: kind, epoch: epoch}
	if err := f.set(f.t.Context(), testFile, r, nil); !errors.Is(err, want) {
		f.t.Errorf("node %d, type %d, epoch %d: %v, want %v", n, kind, epoch, err, want)
	}
}

func TestAbandonedUnlockIsRejected(t *testing.T) {
	f := newLockFixture(t)
	f.expect(2, lock.Write, 5, nil)
	f.expect(2, lock.Unlock, 4, errSuperseded)
	f.expect(3, lock.Read, 1, unix.EAGAIN)
}

func TestRestoredLocksExpireWithTheirNode(t *testing.T) {
	f := newLockFixture(t)
	f.sessions[2] = iod.Session{Own: 1, Peer: 1}
	f.expect(2, lock.Write, 5, nil)
	f.sessions = nil
	testkit.Must(t, f.restore(f.saved))
	f.expire()
	f.expect(1, lock.Read, 0, unix.EAGAIN)
	f.sessions = map[id.Node]iod.Session{2: {Own: 1, Peer: 2}}
	f.expire()
	f.expect(1, lock.Read, 0, nil)
}

// After any sequence of requests, a service meets exactly the locks in the table.
func TestServicesSeeTheTable(t *testing.T) {
	f, random := newLockFixture(t), rand.New(rand.NewPCG(1, 0))
	pick := func() lock.Lock {
		l := lock.Lock{Node: id.Node(1 + random.IntN(3)), Type: lock.Type(random.IntN(3)), Start: random.Uint64N(16)}
		if l.End = l.Start + random.Uint64N(5); random.IntN(4) == 0 {
			l.Start, l.End, l.Flock = 0, math.MaxInt64, random.IntN(2) == 0
		}
		return l
	}
	for step := range 5000 {
		if err := f.set(t.Context(), testFile, &lockRequest{Lock: pick()}, nil); !errors.Is(err, unix.EAGAIN) {
			testkit.Must(t, err)
		}
		probe := pick()
		probe.Node = id.MaxNode
		if _, conflict := f.table.Test(tableKey(testFile), probe); conflict != (setNative(f.service, probe) != nil) {
			t.Fatalf("step %d: the tmpfs disagrees about %+v with %+v", step, probe, f.list(testFile))
		}
		probe.Type = lock.Unlock
		testkit.Must(t, setNative(f.service, probe))
	}
}
