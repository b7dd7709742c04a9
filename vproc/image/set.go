package image

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// Processes that stand still together are a Set, and keep what they have in common: open file descriptions, pipes,
// pairs of sockets, and memory. Each such thing is described by the first process that has it, or any end of it, and
// gets a number. The others have that number in its place, and are restored after the first, with the same Commons.

// kindCommon is that of a file that a process before has made.
const kindCommon = "common"

// Set is such processes while they are described. nil is that of one alone.
type Set struct {
	name    []byte
	node    id.Node // where the members run
	members []*inject.Process
	pids    map[int]bool             // of members
	files   []*commonFile            // of all members; nil: not looked at yet
	byLink  map[string][]*commonFile // the same, in the order of kcmp(2)
	sharers map[int]error            // see checkTables; nil: not looked at yet
	inodes  map[[2]uint64]uint32     // those that are unlinked and described, by device and inode
	others  *others
	shares  bool

	// These are only for a job.
	ptys  map[uint32]ownPty  // by number; nil until they are described
	fifos map[[2]uint64]bool // those whose content is described, by device and inode
	shm   *ShmFiles          // nil unless they may move

	web         *socket.Web // nil unless a job migrates; see web.go
	webBorrowed bool

	streams [3]sys.FileID // of a saved job; see checkStream
}

// commonFile is an open file description of a member.
type commonFile struct {
	holder
	link   string
	of     *inject.Process
	index  uint32 // in Set.files
	number uint32 // 0: nobody has described it for this one
}

// NewSet makes one whose processes are described in this order. Their streams have its name.
func NewSet(name []byte, node id.Node, members []*inject.Process) *Set {
	s := &Set{name: name, node: node, members: members, inodes: map[[2]uint64]uint32{}, fifos: map[[2]uint64]bool{}}
	s.others, s.pids = &others{but: s.Has}, map[int]bool{}
	for _, p := range members {
		s.pids[p.PID] = true
	}
	return s
}

// othersOf is the same for all members: if a process ends meanwhile, both ends of a pipe must still be of one kind.
func (s *Set) othersOf(pid int) *others {
	if s == nil {
		return &others{but: func(other int) bool { return other == pid }}
	}
	return s.others
}

// Has reports whether a process is a member.
func (s *Set) Has(pid int) bool { return s != nil && s.pids[pid] }

// Shares reports whether those that were described have anything in common.
func (s *Set) Shares() bool { return s != nil && s.shares }

func (s *Set) findFiles() {
	s.byLink = map[string][]*commonFile{}
	for _, p := range s.members {
		fds, _ := proc.Numbers(pathOf(p.Task(), "fd")) // else it was killed
		for _, fd := range fds {
			f := &commonFile{holder: holder{p.Task(), fd}, of: p, index: uint32(len(s.files))}
			f.link, _ = os.Readlink(f.path())
			s.files, s.byLink[f.link] = append(s.files, f), append(s.byLink[f.link], f)
		}
	}
	for _, files := range s.byLink {
		slices.SortStableFunc(files, func(a, b *commonFile) int { return a.compare(b.holder) })
	}
}

// compare orders the open file descriptions of two descriptors. One of a process that was killed equals none.
func (f *commonFile) compare(h holder) int {
	order, err := sys.Compare(f.pid, h.pid, sys.KcmpFile, f.fd, h.fd)
	if err != nil {
		return -1
	}
	return order
}

// joinSet finds out what of its files the process has in common with the others. It adds those of later ones that are
// other ends of its own, as if they were on their way to it.
func (s *Snapshot) joinSet() error {
	set := s.set
	if set == nil {
		return nil
	}
	if s.Set = set.name; set.files == nil {
		set.findFiles()
	}
	for _, p := range set.members {
		s.Members = append(s.Members, int32(p.PID))
	}
	if err := s.findWeb(); err != nil {
		return fmt.Errorf("list the job's sockets: %w", err)
	}
	sharesTable := s.tableID(s.p.PID) != 0
	for i := 0; i < len(s.open); i++ {
		// Processes see each other's O_NONBLOCK on a terminal.
		f := s.open[i]
		if s.isJobStream(f) { // each member gets the same file of the caller
			continue
		}
		if (f.shareable() || sharesTable || s.InJob() && strings.HasPrefix(f.link, "/dev/pts/")) && !set.share(f) {
			if err := s.borrowEnds(f); err != nil {
				return fmt.Errorf("%s: %w", f, err)
			}
		}
	}
	return nil
}

// share numbers a file that others have, too, and reports whether one of these has described it.
func (s *Set) share(f *openFile) (described bool) {
	files := s.byLink[f.link]
	first, found := slices.BinarySearchFunc(files, f.holder, (*commonFile).compare)
	if !found {
		return false
	} else if f.Common = files[first].number; f.Common != 0 {
		f.Kind = kindCommon
		return true
	}
	same := files[first:]
	if end := slices.IndexFunc(same, func(o *commonFile) bool { return !o.same(f.holder) }); end >= 0 {
		same = same[:end]
	}
	if !slices.ContainsFunc(same, func(o *commonFile) bool { return o.pid != f.pid }) {
		return false
	}
	s.shares, f.Common = true, same[0].index+1
	for _, o := range same {
		o.number = f.Common
	}
	return false
}

// borrowEnds is for a pipe or a socket of which no process but those of the set has an end.
func (s *Snapshot) borrowEnds(f *openFile) error {
	if s.inWeb(f.link) {
		return s.borrowWeb()
	}
	other, inode := f.link, f.inode
	if strings.HasPrefix(f.link, "socket:") {
		own, err := s.copyOf(f)
		if err != nil {
			return err
		}
		if d, err := usock.Diagnose(own); err == nil { // else it is not of unix(7)
			other, inode = fmt.Sprintf("socket:[%d]", d.Peer), d.Peer
		}
		_ = unix.Close(own)
	} else if !strings.HasPrefix(f.link, "pipe:") {
		return nil
	}
	if len(s.others.holders(f.link, f.inode))+len(s.others.holders(other, inode)) > 0 {
		return nil
	}
	ends := s.set.byLink[other]
	for i, o := range ends {
		if o.pid == s.p.Task() || o.number != 0 || i > 0 && ends[i-1].same(o.holder) { // each description once
			continue
		}
		if err := s.borrow(o); err != nil {
			return err
		}
	}
	return nil
}

// borrow adds a file of a later member.
func (s *Snapshot) borrow(o *commonFile) error {
	own, err := o.of.File(o.fd)
	if err != nil {
		return err
	}
	s.held = append(s.held, own)
	_, err = s.passed(own)
	return err
}

// shareInode numbers one that is unlinked.
func (s *Set) shareInode(in *Inode) {
	if s == nil {
		return
	}
	key := [2]uint64{in.Device, in.Number}
	if in.Common, in.Described = s.inodes[key]; in.Described {
		s.shares = true
		return
	}
	in.Common = uint32(len(s.inodes) + 1)
	s.inodes[key] = in.Common
}

// Member is a Move that can take the processes of a Set.
type Member interface {
	// Commons is the same for all of them.
	Commons() *Commons
}

// Commons is what those that were restored have made for the others. Its zero value is empty; it must be closed.
type Commons struct {
	making sync.Mutex // is held while a replacement is made; before mu
	mu     sync.Mutex // a leaf
	files  map[CommonKey]int
	slaves []int          // see CreatePtys
	inFile *time.Duration // see timeInFile
}

// CommonKey identifies a file in Commons.
type CommonKey struct {
	Inode  bool
	Number uint32
	Pty    bool `json:",omitempty"` // it is the master with that number

	Replaces [2]uint64 `json:",omitzero"` // a device and an inode of the source; see replacement
}

// Close closes its files.
func (c *Commons) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, fd := range c.files {
		_ = unix.Close(fd)
	}
	usock.CloseAll(c.slaves)
	c.files, c.slaves = nil, nil
}

func (r *Restorer) commons() (*Commons, error) {
	if r.job != nil {
		return r.job.Commons, nil
	}
	if m, is := r.move.(Member); is && m.Commons() != nil {
		return m.Commons(), nil
	}
	return nil, errors.New("the image is part of a migration group and cannot be restored alone")
}

// offer keeps a copy of a descriptor for the others.
func (r *Restorer) offer(key CommonKey, fd int) error {
	c, err := r.commons()
	if err != nil {
		return err
	}
	return c.put(key, fd)
}

func (c *Commons) put(key CommonKey, fd int) (err error) {
	if fd, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.files == nil {
		c.files = map[CommonKey]int{}
	}
	if old, has := c.files[key]; has {
		_ = unix.Close(old)
	}
	c.files[key] = fd
	return nil
}

// common is a copy of what another one has offered.
func (r *Restorer) common(key CommonKey) (int, error) {
	c, err := r.commons()
	if err != nil {
		return -1, err
	}
	return r.keep(c.get(key))
}

var errNotOffered = errors.New("the process that shares the file has not arrived")

func (c *Commons) get(key CommonKey) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fd, has := c.files[key]
	if !has {
		return -1, errNotOffered
	}
	return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
}

// replacement returns a descriptor for what takes the place of an inode of the source. It calls create only once for
// all files and members that have the inode.
func (r *Restorer) replacement(device, inode uint64, create func() (int, error)) (int, error) {
	c, err := r.commons()
	if err != nil {
		c = &r.alone
	}
	key := CommonKey{Replaces: [2]uint64{device, inode}}
	c.making.Lock()
	defer c.making.Unlock()
	if fd, err := r.keep(c.get(key)); !errors.Is(err, errNotOffered) {
		return fd, err
	}
	fd, err := create()
	if err != nil {
		return -1, err
	}
	return fd, c.put(key, fd)
}

func reopenCommon(r *Restorer, f *File) (int, error) { return r.common(CommonKey{Number: f.Common}) }

// offerFiles is for a process that has all its files.
func (r *Restorer) offerFiles() error {
	for _, f := range r.Files {
		if f.Common == 0 || f.Kind == kindCommon {
			continue
		}
		fd, err := r.keep(r.p.File(f.first()))
		if err == nil {
			err = r.offer(CommonKey{Number: f.Common}, fd)
		}
		if err != nil {
			return fmt.Errorf("descriptor %d: %w", f.first(), err)
		}
	}
	return nil
}
