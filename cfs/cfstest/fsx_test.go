package cfstest_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

const mixSize = 96 * page // of the file at most

// view is one open of the file, with a shared mapping that outlasts its truncations.
type view struct {
	node, fd int
	writable bool
	mapping  []byte // nil: none
}

// mix changes and reads one file from all nodes, in all ways, and knows what it must hold.
type mix struct {
	*rand.Rand
	c       *cfstest.Cluster
	views   []*view
	v       *view // of this step
	content []byte
	history history
	err     error
}

// faulting runs f, which touches mappings, and returns a SIGBUS as an error.
func faulting(f func()) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		r := recover()
		if _, fault := r.(interface{ Addr() uintptr }); fault {
			err = unix.EFAULT
		} else if r != nil {
			panic(r)
		}
	}()
	f()
	return nil
}

// oneFile is a test in the manner of fsx. between is called before each step.
func oneFile(t *testing.T, c *cfstest.Cluster, seed uint64, steps int, between func(step int) error) {
	t.Helper()
	m := &mix{Rand: rand.New(rand.NewPCG(seed, 1)), c: c}
	testkit.WriteFile(t, c.Dir(1)+"/file", "", 0o644)
	for i := range 2 * c.Nodes() {
		m.views = append(m.views, &view{node: 1 + i/2, fd: -1})
	}
	ops := deck([]kind{{"read", 6, m.read}, {"write", 6, m.write}, {"mapread", 6, m.mapRead},
		{"mapwrite", 6, m.mapWrite}, {"truncate", 2, m.truncate}, {"fallocate", 2, m.fallocate}, {"size", 2, m.size},
		{"copy", 1, m.copyRange}, {"seek", 1, m.seek}, {"sendfile", 1, m.sendfile}, {"sync", 1, m.sync},
		{"sigbus", 1, m.beyond}, {"close", 2, m.close}, {"closeall", 1, m.closeAll}})
	m.v = m.views[0]
	for step := 0; step < steps && m.err == nil; step++ {
		c.Alive()
		if m.IntN(2) == 0 {
			m.v = oneOf(m.Rand, m.views...)
		}
		if m.err = between(step); m.v.fd < 0 {
			m.open()
		}
		if m.err == nil {
			oneOf(m.Rand, ops...)()
		}
	}
	for _, m.v = range m.views {
		if m.v.fd >= 0 && m.err == nil {
			m.readAt(0, mixSize)
		}
		m.close()
	}
	if m.err == nil {
		m.err = between(steps)
	}
	if m.err == nil {
		m.err = allAgree(c)
	}
	testkit.Must(t, m.history.explain(seed, m.err))
}

// did notes a step and its error.
func (m *mix) did(err error, format string, args ...any) {
	if m.err == nil {
		m.history.add("node %d #%d: %s (size %d)", m.v.node, slices.Index(m.views, m.v), fmt.Sprintf(format, args...),
			len(m.content))
		m.err = err
	}
}

func (m *mix) open() {
	flags, err := oneOf(m.Rand, unix.O_RDWR, unix.O_RDWR, unix.O_RDONLY), error(nil)
	m.v.writable = flags == unix.O_RDWR
	m.v.fd, err = unix.Open(m.c.Dir(m.v.node)+"/file", flags|unix.O_CLOEXEC, 0)
	m.did(err, "open %s", flagNames(flags))
}

func (m *mix) close() {
	if m.v.fd < 0 {
		return
	}
	err := unix.Close(m.v.fd)
	if m.v.mapping != nil {
		err = errors.Join(err, unix.Munmap(m.v.mapping))
	}
	m.v.fd, m.v.mapping = -1, nil
	m.did(err, "close")
}

// closeAll lets the next one who opens the file have a twin of it.
func (m *mix) closeAll() {
	for _, m.v = range m.views {
		m.close()
	}
}

func (m *mix) mapped() bool {
	if m.v.mapping == nil {
		prot, err := unix.PROT_READ, error(nil)
		if m.v.writable {
			prot |= unix.PROT_WRITE
		}
		m.v.mapping, err = unix.Mmap(m.v.fd, 0, mixSize, prot, unix.MAP_SHARED)
		m.did(err, "mmap")
	}
	return m.err == nil
}

// extent is a range below a limit, often near the end of the file or of a page.
func (m *mix) extent(limit int) (from, to int) {
	from = oneOf(m.Rand, m.IntN(mixSize), m.IntN(4*page), len(m.content)-m.IntN(page), m.IntN(mixSize)&^(page-1))
	from = max(0, from) % max(1, limit)
	return from, min(limit, from+oneOf(m.Rand, 1+m.IntN(16), page, 1+m.IntN(3*page), 1+m.IntN(40*page)))
}

func (m *mix) grow(to int) {
	m.content = append(m.content, make([]byte, max(0, to-len(m.content)))...)
}

func (m *mix) part(from, to int) []byte {
	return m.content[min(from, len(m.content)):min(to, len(m.content))]
}

func (m *mix) read() { m.readAt(m.extent(mixSize)) }

func (m *mix) readAt(from, to int) {
	buf := make([]byte, to-from)
	n, err := unix.Pread(m.v.fd, buf, int64(from))
	if err == nil {
		err = sameBytes(buf[:n], m.part(from, to), from)
	}
	m.did(err, "pread %d-%d", from, to)
}

func (m *mix) write() {
	if from, to := m.extent(mixSize); m.v.writable {
		m.grow(to)
		n, err := unix.Pwrite(m.v.fd, stamp(m.content[from:to], len(m.history)), int64(from))
		if err == nil && n != to-from {
			err = fmt.Errorf("%d bytes were written", n)
		}
		m.did(err, "pwrite %d-%d", from, to)
	}
}

// mapRead also reads the rest of the last page, which is zeros.
func (m *mix) mapRead() {
	if from, to := m.extent((len(m.content) + page - 1) &^ (page - 1)); m.mapped() {
		got, want := make([]byte, to-from), make([]byte, to-from)
		copy(want, m.part(from, to))
		err := faulting(func() { copy(got, m.v.mapping[from:to]) })
		if err == nil {
			err = sameBytes(got, want, from)
		}
		m.did(err, "read the mapping %d-%d", from, to)
	}
}

func (m *mix) mapWrite() {
	if from, to := m.extent(len(m.content)); m.v.writable && m.mapped() {
		data := stamp(m.content[from:to], len(m.history))
		m.did(faulting(func() { copy(m.v.mapping[from:to], data) }), "write the mapping %d-%d", from, to)
	}
}

// beyond touches the first page after the end.
func (m *mix) beyond() {
	if at := (len(m.content) + page - 1) &^ (page - 1); at < mixSize && m.mapped() {
		var err error
		got := make([]byte, 1)
		if faulting(func() { copy(got, m.v.mapping[at:]) }) == nil {
			err = fmt.Errorf("no SIGBUS, but %x", got)
		}
		m.did(err, "read the mapping beyond the end, at %d", at)
	}
}

func (m *mix) truncate() {
	if size, _ := m.extent(mixSize); m.v.writable {
		m.grow(size)
		m.content = m.content[:size]
		m.did(unix.Ftruncate(m.v.fd, int64(size)), "ftruncate")
	}
}

func (m *mix) fallocate() {
	from, to := m.extent(mixSize)
	mode := oneOf[uint32](m.Rand, 0, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_ZERO_RANGE)
	if !m.v.writable {
		return
	}
	err := unix.Fallocate(m.v.fd, mode, int64(from), int64(to-from))
	if mode == unix.FALLOC_FL_ZERO_RANGE && errors.Is(err, unix.EOPNOTSUPP) {
		return // tmpfs
	}
	if mode&unix.FALLOC_FL_KEEP_SIZE == 0 {
		m.grow(to)
	}
	if mode != 0 {
		clear(m.part(from, to))
	}
	m.did(err, "fallocate mode %#x %d-%d", mode, from, to)
}

func (m *mix) size() {
	var st unix.Stat_t
	err := unix.Fstat(m.v.fd, &st)
	if err == nil && int(st.Size) != len(m.content) {
		err = fmt.Errorf("the size is %d", st.Size)
	}
	m.did(err, "fstat")
}

func (m *mix) copyRange() {
	from, to := m.extent(len(m.content))
	target, _ := m.extent(mixSize - (to - from))
	if !m.v.writable || from == to || target < to && from < target+to-from {
		return
	}
	in, out := int64(from), int64(target)
	n, err := unix.CopyFileRange(m.v.fd, &in, m.v.fd, &out, to-from, 0)
	if n > 0 {
		m.grow(target + n)
		copy(m.content[target:], m.content[from:from+n])
	} else if err == nil {
		err = errors.New("nothing was copied")
	}
	m.did(err, "copy %d-%d to %d: %d bytes", from, to, target, n)
}

func (m *mix) seek() {
	got, err := withoutHoles(m.v.fd)
	if err == nil {
		err = sameBytes(got, m.content, 0)
	}
	m.did(err, "read between the holes")
}

// sendfile reads by splice, which is another way through the kernel than read.
func (m *mix) sendfile() {
	from, to := m.extent(mixSize)
	got, at := make([]byte, to-from), int64(from)
	out, err := unix.MemfdCreate("copy", unix.MFD_CLOEXEC)
	if err == nil {
		defer unix.Close(out)
		_, err = unix.Sendfile(out, m.v.fd, &at, to-from)
	}
	if err == nil {
		n, _ := unix.Pread(out, got, 0)
		err = sameBytes(got[:max(n, 0)], m.part(from, to), from)
	}
	m.did(err, "sendfile %d-%d", from, to)
}

func (m *mix) sync() {
	if m.v.mapping != nil {
		m.did(unix.Msync(m.v.mapping, unix.MS_SYNC), "msync")
	} else {
		m.did(unix.Fsync(m.v.fd), "fsync")
	}
}
