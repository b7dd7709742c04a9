package cfstest_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

var (
	seedFlag    = flag.Uint64("seed", 0, "replay this seed instead of the fixed ones")
	stepsFlag   = flag.Int("steps", 0, "take so many random steps instead of the usual number")
	lastFlag    = flag.Int("last", 30, "print so many steps of a failure")
	withoutFlag = flag.String("without", "", "leave out these kinds of operations, or \"users\"; commas between them")
	localFlag   = flag.Bool("local", false, "test the tests: the nodes are bind mounts of one local file system")
)

// history is the steps of a random test.
type history []string

func (h *history) add(format string, args ...any) {
	*h = append(*h, fmt.Sprintf("%5d ", len(*h))+fmt.Sprintf(format, args...))
}

func (h history) last() string { return strings.Join(h[max(0, len(h)-*lastFlag):], "\n") }

func (h history) explain(seed uint64, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("-seed %d:\n%s\n%w", seed, h.last(), err)
}

const (
	slots   = 12 // files that a differ has open at most
	maxIO   = 320 << 10
	fromTop = -1 // in place of a slot: the root of the node
)

// side is a file system that a differ works on.
type side struct {
	roots []int // by node
	root  int   // of the node of this step
	fds   [slots]int
	inos  [slots]uint64 // as they were at the open
	buf   []byte        // aligned for O_DIRECT
}

// slot is a file that is open on all sides.
type slot struct {
	node  int // 0: it is free
	kind  uint32
	flags int
}

// place is a path from the root or from an open directory. No path, and no target of a link, has ".." or begins with
// a slash: nothing leads out of the file system.
type place struct {
	from int
	path string
}

func (p place) String() string {
	if p.from == fromTop {
		return p.path
	}
	return fmt.Sprintf("#%d/%s", p.from, p.path)
}

func (s *side) dir(p place) int {
	if p.from == fromTop {
		return s.root
	}
	return s.fds[p.from]
}

// outcome is all that an operation tells.
type outcome struct {
	err  error
	text string
	data []byte
}

func (o outcome) String() string {
	if o.err != nil {
		return fmt.Sprint(unix.ErrnoName(sys.Errno(o.err)), " (", o.err, ")")
	}
	return "ok " + o.text
}

// differ does random operations, each from one node, on all its sides, and compares. The first side is the oracle, and
// where it looks for names; so a seed gives the same steps whatever the others do.
type differ struct {
	*rand.Rand
	sides   []*side
	nodes   []int
	node    int // of this step
	user    sys.Credentials
	slots   [slots]slot
	history history
	err     error
	watcher spectator
	judge   func(outcome) error // of the first side, if there is no oracle
}

// newDiffer makes one for some nodes; each of dirs gives the root of a side. Its thread is changed for good.
func newDiffer(seed uint64, nodes []int, dirs ...func(node int) string) (*differ, error) {
	d := &differ{Rand: rand.New(rand.NewPCG(seed, 0)), nodes: nodes, node: nodes[0], watcher: newSpectator(seed)}
	for _, dir := range dirs {
		buf, err := unix.Mmap(-1, 0, maxIO, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
		if err != nil {
			return nil, err
		}
		s := &side{roots: make([]int, slices.Max(nodes)+1), buf: buf}
		for _, node := range nodes {
			if s.roots[node], err = unix.Open(dir(node), unix.O_PATH|unix.O_CLOEXEC, 0); err != nil {
				return nil, fmt.Errorf("open %s: %w", dir(node), err)
			}
		}
		if err := unix.Chmod(dir(d.node), 0o777); err != nil {
			return nil, fmt.Errorf("chmod %s: %w", dir(d.node), err)
		}
		d.sides = append(d.sides, s)
	}
	for _, node := range nodes {
		d.watcher.watch(dirs[len(dirs)-1](node))
	}
	return d, unix.Unshare(unix.CLONE_FS) // for a working directory and a umask of its own
}

// close closes everything, and returns the first error of the run.
func (d *differ) close() error {
	for i, f := range d.slots {
		if d.err != nil && f.node != 0 {
			for _, s := range d.sides {
				unix.Close(s.fds[i])
			}
		} else if f.node != 0 {
			d.closeSlot(i)
		}
	}
	for _, s := range d.sides {
		for _, node := range d.nodes {
			unix.Close(s.roots[node])
		}
		unix.Munmap(s.buf)
	}
	d.watcher.close()
	return errors.Join(d.err, unix.Chdir("/"))
}

// become changes the effective identity of this thread alone.
func become(c sys.Credentials) error {
	const same = ^uintptr(0)
	groups := make([]int, len(c.Groups))
	for i, g := range c.Groups {
		groups[i] = int(g)
	}
	_, _, root := unix.RawSyscall(unix.SYS_SETRESUID, same, 0, same)
	err := unix.Setgroups(groups)
	_, _, group := unix.RawSyscall(unix.SYS_SETRESGID, same, uintptr(c.GID), same)
	_, _, user := unix.RawSyscall(unix.SYS_SETRESUID, same, uintptr(c.UID), same)
	if err != nil || root|group|user != 0 {
		return fmt.Errorf("become %v: %v, %v, %v, %v", c, root, err, group, user)
	}
	return nil
}

// do is one step; it reports whether the operation succeeded.
func (d *differ) do(what string, op func(*side) outcome) bool {
	if d.err != nil {
		return false
	}
	if d.user.UID != 0 {
		if d.err = become(d.user); d.err != nil {
			return false
		}
		defer func() { d.err = errors.Join(d.err, become(sys.Credentials{})) }()
	}
	var want outcome
	for i, s := range d.sides {
		s.root = s.roots[d.node]
		got := op(s)
		switch {
		case i == 0:
			want = got
			d.history.add("node %d user %d: %s: %v", d.node, d.user.UID, what, want)
			if d.judge != nil {
				d.err = d.judge(got)
			}
		case got.String() != want.String():
			d.err = fmt.Errorf("but it was: %v", got)
		default:
			d.err = sameBytes(got.data, want.data, 0)
		}
	}
	return want.err == nil && d.err == nil
}

// try is do for an operation that tells only its error.
func (d *differ) try(what string, op func(*side) error) bool {
	return d.do(what, func(s *side) outcome { return outcome{err: op(s)} })
}

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

func (d *differ) chance(percent int) bool { return d.IntN(100) < percent }

// kind is a kind of operation, and how often it comes.
type kind struct {
	name   string
	weight int
	run    func()
}

// deck has each kind as often as its weight says.
func deck(kinds []kind) (all []func()) {
	for _, k := range kinds {
		if !without(k.name) {
			all = append(all, slices.Repeat([]func(){k.run}, k.weight)...)
		}
	}
	return all
}

func without(name string) bool { return slices.Contains(strings.Split(*withoutFlag, ","), name) }

// run takes steps, and calls between before each. A node stays for a while, so that it gets to use what it caches.
func (d *differ) run(steps int, between func(step int) error) {
	ops := deck(slices.Concat(d.nameKinds(), d.attributeKinds(), d.fileKinds()))
	for step := 0; step < steps && d.err == nil; step++ {
		if d.err = between(step); d.err != nil {
			return
		}
		if d.chance(oneOf(rand.New(rand.NewPCG(uint64(step/100), 0)), 3, 20, 70)) {
			d.node = oneOf(d.Rand, d.nodes...)
		}
		if d.chance(25) && !without("users") {
			d.user = oneOf(d.Rand, sys.Credentials{UID: 1001, GID: 1001},
				sys.Credentials{UID: 1002, GID: 1002, Groups: []uint32{1001}})
		}
		unix.Umask(oneOf(d.Rand, 0, 0, 0o022, 0o027))
		oneOf(d.Rand, ops...)()
		d.user = sys.Credentials{}
	}
}

// held is a slot of this node whose file is wanted, or -1.
func (d *differ) held(wanted func(slot) bool) int {
	for _, i := range d.Perm(slots) {
		if d.slots[i].node == d.node && wanted(d.slots[i]) {
			return i
		}
	}
	return -1
}

// name is one of few, so that they meet.
func (d *differ) name() string {
	return oneOf(d.Rand, "a", "b", "c", "d", "e", "f", "a longer name, of more than thirty-two bytes")
}

// What pick looks for, beside a type of unix.DT_*.
const (
	anyEntry = 100 + iota
	anyName  // in a directory that is there
)

// pick is mostly a place with what is wanted, and sometimes nonsense.
func (d *differ) pick(want uint8) place {
	p := place{fromTop, "."}
	if d.chance(25) {
		p.from = d.held(func(f slot) bool { return f.kind == unix.S_IFDIR })
	}
	// A kernel cannot be told that a directory is removed once its parent there is, and checks permissions first.
	if last := d.sides[len(d.sides)-1]; p.from != fromTop && len(d.sides) > 1 && d.sides[0].removed(p.from, "") &&
		last.removed(p.from, "..") {
		p.from = fromTop
	}
	oracle := d.sides[0]
	oracle.root = oracle.roots[d.node]
	for depth := 0; ; depth++ {
		all, _ := entriesAt(oracle.dir(p), p.path) // it may have been removed
		var dirs, fitting []string
		for _, e := range all {
			if e.kind == unix.DT_DIR {
				dirs = append(dirs, e.name)
			}
			if e.kind == want || want == anyEntry {
				fitting = append(fitting, e.name)
			}
		}
		switch {
		case d.chance(3):
			p.path = path.Join(p.path, d.name(), d.name())
		case len(dirs) > 0 && depth < 3 && (d.chance(55) || len(fitting) == 0 && want != anyName):
			p.path = path.Join(p.path, oneOf(d.Rand, dirs...))
			continue
		case len(fitting) > 0 && d.chance(92):
			p.path = path.Join(p.path, oneOf(d.Rand, fitting...))
		case want == unix.DT_DIR && d.chance(80): // this one
		default:
			p.path = path.Join(p.path, d.name())
		}
		return p
	}
}

// differential compares a cluster with its twin. between is called before each step.
func differential(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(step int) error) {
	t.Helper()
	var nodes []int
	for node := range c.Nodes() {
		nodes = append(nodes, node+1)
	}
	testkit.Must(t, sys.OnThread(func() error {
		d, err := newDiffer(seed, nodes, func(int) string { return c.Twin }, c.Dir)
		if err != nil {
			return err
		}
		d.run(steps, func(step int) error {
			c.Alive()
			if step%250 == 249 {
				node := oneOf(d.Rand, nodes...)
				d.history.add("node %d: the whole tree", node)
				if err := sameTree(false, c.Twin, c.Dir(node)); err != nil {
					return err
				}
			}
			return between(step)
		})
		if err = d.close(); err == nil {
			err = between(steps)
		}
		if err == nil {
			d.history.add("all nodes and the export: the whole tree")
			err = errors.Join(allAgree(c), sameTree(false, c.Twin, c.Export))
		}
		return d.history.explain(seed, err)
	}))
}
