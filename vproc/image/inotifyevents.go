package image

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// The unread events of an inotify descriptor are read with a BPF iterator, so that the original keeps them. No call
// puts an event into a queue. The target therefore causes each one again in an empty file system, where a substitute
// watch has the number of the real one.
//
// Removing a substitute would queue IN_IGNORED. A full queue drops that without a trace if it already has an
// IN_Q_OVERFLOW (fsnotify_insert_event in fs/notify/notification.c). So the events are put behind padding and an
// overflow, which are read out at the end.

const (
	maxEvents = 4096
	// maxPadding is the highest fs.inotify.max_queued_events that is filled while the process is frozen.
	maxPadding = 1 << 18

	setNextWatch = 0x40044900      // INOTIFY_IOC_SETNEXTWD
	idleMask     = unix.IN_UNMOUNT // a substitute watch has it between its events
	selfEvents   = unix.IN_MOVE_SELF | unix.IN_DELETE_SELF | unix.IN_IGNORED
	nameEvents   = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVE
)

var errUnreadEvents = fmt.Errorf("there are unread events; %w", socket.ErrBusy)

// takeEvents describes the unread events of an inotify whose watches are known.
func (s *Snapshot) takeEvents(f *openFile) error {
	size, err := unix.IoctlGetInt(f.own, unix.TIOCINQ)
	if err != nil || size == 0 {
		return err
	}
	in := s.survey.inspector
	if in == nil && s.keeper == nil { // a checkpoint has none
		in, _ = inspect.Load() // the refusal follows
		defer in.Close()
	}
	if in == nil {
		return errUnreadEvents
	}
	events, err := in.Events(f.pid, f.fd, maxEvents)
	if err != nil {
		return fmt.Errorf("list its events: %w; %w", err, errUnreadEvents)
	}
	for _, e := range events {
		f.Events = append(f.Events, &Event{Watch: e.Watch, Mask: e.Mask, Cookie: e.Cookie, Name: []byte(e.Name)})
		for w := range slices.Chunk(f.Values, 3) {
			if e.Mask == unix.IN_IGNORED && w[0] == uint64(e.Watch) { // it has ended meanwhile
				return errUnreadEvents
			}
		}
	}
	if sizeOfEvents(f.Events) != size || !canCause(f.Events) {
		return errUnreadEvents
	}
	return nil
}

// sizeOfEvents returns the bytes that read(2) returns for them.
func sizeOfEvents(events []*Event) (size int) {
	for _, e := range events {
		if size += unix.SizeofInotifyEvent; len(e.Name) > 0 {
			size += (len(e.Name)/unix.SizeofInotifyEvent + 1) * unix.SizeofInotifyEvent
		}
	}
	return size
}

func (e *Event) kind() uint32 { return e.Mask &^ unix.IN_ISDIR }

func (e *Event) isDir() bool { return e.Mask&unix.IN_ISDIR != 0 }

// endsRename reports whether e is the second half of a rename that began with from. from may be nil.
func (e *Event) endsRename(from *Event) bool {
	return e.kind() == unix.IN_MOVED_TO && from.GetMask() == e.Mask^unix.IN_MOVE && from.GetCookie() == e.Cookie
}

// watchesDirectory returns an entry for each watch that has events.
func watchesDirectory(events []*Event) map[int32]bool {
	is := map[int32]bool{}
	for _, e := range events {
		is[e.Watch] = is[e.Watch] || len(e.Name) > 0 || e.isDir()
	}
	return is
}

// canCause reports whether queueEvents can make these events. A rename gets a new cookie, so its halves must be
// adjacent, and the first must not have been read.
func canCause(events []*Event) bool {
	directory, cookies := watchesDirectory(events), map[uint32]bool{}
	for i, e := range events {
		kind, named := e.kind(), len(e.Name) > 0
		switch {
		case e.Watch <= 0 || kind == 0 || kind&(kind-1) != 0 || kind&(unix.IN_ALL_EVENTS|unix.IN_IGNORED) == 0,
			strings.ContainsRune(string(e.Name), '/') || string(e.Name) == "." || string(e.Name) == "..",
			kind&selfEvents != 0 && (named || e.isDir()),
			kind&nameEvents != 0 && !named,
			kind&selfEvents == 0 && !named && e.isDir() != directory[e.Watch],
			kind == unix.IN_CLOSE_WRITE && e.isDir(),
			kind == unix.IN_MOVED_TO && (i == 0 || cookies[e.Cookie] && !e.endsRename(events[i-1])),
			kind == unix.IN_DELETE_SELF &&
				(i+1 == len(events) || events[i+1].Mask != unix.IN_IGNORED || events[i+1].Watch != e.Watch):
			return false
		}
		cookies[e.Cookie] = true
	}
	return len(events) <= maxEvents
}

// eventStage is an empty directory with a file or directory for each substitute watch, named by its number.
type eventStage struct {
	inotify, root int
	watches       map[int32]bool // those that have not ended
}

// queueEvents gives a new inotify descriptor its unread events, and leaves it without watches. root is an empty
// directory, and spare a watch number that the events do not use.
func queueEvents(inotify, root int, events []*Event, spare int32) error {
	text, err := os.ReadFile("/proc/sys/fs/inotify/max_queued_events")
	capacity, _ := strconv.Atoi(strings.TrimSpace(string(text))) // the kernel has written it
	switch {
	case err != nil:
		return err
	case !canCause(events):
		return fmt.Errorf("%w: invalid inotify events", ErrDamaged)
	case capacity <= len(events) || capacity > maxPadding:
		return fmt.Errorf("fs.inotify.max_queued_events must be between %d and %d", len(events)+1, maxPadding)
	}
	s := eventStage{inotify, root, watchesDirectory(events)}
	s.watches[spare] = false
	for watch, isDir := range s.watches {
		name := nameOfWatch(watch)
		err = cmp.Or(err, s.create(name, isDir), unix.IoctlSetInt(inotify, setNextWatch, int(watch)),
			s.setMask(watch, idleMask))
	}
	err = cmp.Or(err, s.setMask(spare, unix.IN_ACCESS|unix.IN_MODIFY))
	for i := 0; i <= capacity && err == nil; i++ { // equal neighbours would be merged
		err = s.touch(nameOfWatch(spare), i%2 == 0, i%2 == 1)
	}
	if err == nil { // the events make it exactly full again
		_, err = s.discard(len(events) + 1)
	}
	for rest := events; len(rest) > 0 && err == nil; {
		rest, err = s.cause(rest)
	}
	for watch := range s.watches {
		err = cmp.Or(err, s.remove(watch))
	}
	if err != nil {
		return err
	}
	last, err := s.discard(capacity - len(events))
	size, failed := unix.IoctlGetInt(inotify, unix.TIOCINQ)
	if err = cmp.Or(err, failed); err == nil && (last != unix.IN_Q_OVERFLOW || size != sizeOfEvents(events)) {
		err = errors.New("this kernel has queued other events")
	}
	return err
}

func nameOfWatch(watch int32) string { return strconv.Itoa(int(watch)) }

func (e *Event) stagePath() string {
	return strings.TrimSuffix(nameOfWatch(e.Watch)+"/"+string(e.Name), "/")
}

// discard reads events without names, and returns the mask of the last one. The queue must not be empty.
func (s eventStage) discard(count int) (uint32, error) {
	b := make([]byte, count*unix.SizeofInotifyEvent)
	if n, err := sys.Read(s.inotify, b); n != len(b) {
		return 0, cmp.Or(err, errors.New("this kernel has queued too few events"))
	}
	return binary.NativeEndian.Uint32(b[len(b)-unix.SizeofInotifyEvent+4:]), nil
}

func (s eventStage) setMask(watch int32, mask uint32) error {
	_, err := unix.InotifyAddWatch(s.inotify, ownLink(s.root)+"/"+nameOfWatch(watch), mask)
	return err
}

func (s eventStage) remove(watch int32) error {
	delete(s.watches, watch)
	_, err := unix.InotifyRmWatch(s.inotify, uint32(watch))
	return err
}

func (s eventStage) create(name string, isDir bool) error {
	if isDir {
		return unix.Mkdirat(s.root, name, 0o700)
	}
	return unix.Mknodat(s.root, name, unix.S_IFREG|0o600, 0)
}

// unlink removes a file or an empty directory, if it exists.
func (s eventStage) unlink(name string) error {
	err := unix.Unlinkat(s.root, name, 0)
	if errors.Is(err, unix.EISDIR) {
		return unix.Unlinkat(s.root, name, unix.AT_REMOVEDIR)
	} else if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// touch causes IN_ACCESS, IN_MODIFY or, with both times, IN_ATTRIB (fsnotify_change in include/linux/fsnotify.h).
func (s eventStage) touch(name string, atime, mtime bool) error {
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_OMIT}}
	for i, set := range []bool{atime, mtime} {
		if set {
			times[i].Nsec = unix.UTIME_NOW
		}
	}
	return unix.UtimesNanoAt(s.root, name, times, 0)
}

// cause queues the first event, and the second if one call causes both. It returns the others.
func (s eventStage) cause(events []*Event) (rest []*Event, err error) {
	const outside = "outside" // no watch sees it
	e, now := events[0], events[:1]
	kind, name, other := e.kind(), e.stagePath(), outside
	switch {
	case kind == unix.IN_IGNORED:
		return events[1:], s.remove(e.Watch)
	case kind == unix.IN_DELETE_SELF: // and IN_IGNORED
		delete(s.watches, e.Watch)
		return events[2:], cmp.Or(s.setMask(e.Watch, kind), s.unlink(name))
	case kind == unix.IN_MOVED_TO:
		name, other = outside, name
	case len(events) > 1 && events[1].endsRename(e):
		now, other = events[:2], events[1].stagePath()
	}
	if kind&nameEvents == unix.IN_MOVED_FROM || kind&nameEvents == unix.IN_MOVED_TO {
		kind = unix.IN_MOVE
	}
	if len(e.Name) > 0 && kind != unix.IN_CREATE {
		err = s.create(name, e.isDir())
	}
	for _, e := range now {
		err = cmp.Or(err, s.setMask(e.Watch, kind))
	}
	err = cmp.Or(err, s.act(kind, name, other, e.isDir()))
	for _, e := range now {
		err = cmp.Or(err, s.setMask(e.Watch, idleMask))
	}
	if len(e.Name) > 0 {
		err = cmp.Or(err, s.unlink(name), s.unlink(other))
	}
	return events[len(now):], err
}

// act makes the call that causes an event. other is a free name.
func (s eventStage) act(kind uint32, name, other string, isDir bool) error {
	mode := unix.O_RDONLY
	switch kind {
	case unix.IN_ACCESS, unix.IN_MODIFY, unix.IN_ATTRIB:
		return s.touch(name, kind != unix.IN_MODIFY, kind != unix.IN_ACCESS)
	case unix.IN_CREATE:
		return s.create(name, isDir)
	case unix.IN_DELETE:
		return s.unlink(name)
	case unix.IN_MOVE:
		return unix.Renameat(s.root, name, s.root, other)
	case unix.IN_MOVE_SELF: // the two events are merged
		return cmp.Or(unix.Renameat(s.root, name, s.root, other), unix.Renameat(s.root, other, s.root, name))
	case unix.IN_CLOSE_WRITE:
		mode = unix.O_WRONLY
	}
	fd, err := unix.Openat(s.root, name, mode|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
