package steer

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// endVersion changes with the layout of handshake or of the journal of served.Conn.
const endVersion = 2

// channelEnd is what survives a crash of the code that uses a relay as its channel: the server or client of a file, a
// named socket that was left, or its forwarder. After a crash it shares the fate of that relay.
type channelEnd struct {
	stored  *StoredEnd
	journal int            // a memory file
	record  *keeper.Record // nil before Recover
}

// newEnd returns a channelEnd that is not stored yet. The caller must drop it, even after an error.
func (s *Steering) newEnd(stored *StoredEnd) (e *channelEnd, err error) {
	stored.Version, e = endVersion, &channelEnd{stored: stored}
	if s.storedEnds != nil {
		e.record = s.storedEnds.NewRecord()
	}
	e.journal, err = unix.MemfdCreate("ssi-relay-end", unix.MFD_CLOEXEC)
	return e, err
}

// store saves e.stored and some descriptors, of which any may be -1.
func (e *channelEnd) store(fds ...int) error {
	if e.record == nil {
		return nil
	}
	present := []int{e.journal}
	e.stored.Present = nil
	for _, fd := range fds {
		if e.stored.Present = append(e.stored.Present, fd >= 0); fd >= 0 {
			present = append(present, fd)
		}
	}
	data, err := proto.Marshal(e.stored)
	if err != nil {
		return err
	}
	return e.record.Store(data, present...)
}

func (e *channelEnd) drop() {
	e.record.Drop()
	_ = unix.Close(e.journal)
}

// recoveredEnd is a channelEnd of the previous daemon.
type recoveredEnd struct {
	*channelEnd
	fds []int // the arguments of store, padded with -1 to forwarderFiles

	// The state of its relay. If none is set, that has ended or was never committed.
	runs      bool
	departure *Departure
	arrival   *Arrival
}

func (e *recoveredEnd) discard() {
	e.drop()
	usock.CloseAll(e.fds)
}

func (e *recoveredEnd) open(data []byte, files []*os.File) (err error) {
	unsupported := errors.New("a stored file or listener has an unsupported format")
	if proto.Unmarshal(data, e.stored) != nil || e.stored.Version != endVersion || len(files) == 0 {
		return unsupported
	}
	e.fds = slices.Repeat([]int{-1}, max(len(e.stored.Present), forwarderFiles))
	e.journal, err = dupFile(files[0])
	for i, present := range e.stored.Present {
		if !present || err != nil {
			continue
		} else if files = files[1:]; len(files) == 0 {
			return unsupported
		}
		e.fds[i], err = dupFile(files[0])
	}
	return err
}

// recoverEnds returns the stored ends. No relay has been started yet.
func (s *Steering) recoverEnds(keep *keeper.Client, found *recovery) (ends []*recoveredEnd, err error) {
	s.storedEnds, err = keep.Records("migration-channels", func(r *keeper.Record, data []byte, files []*os.File) {
		defer keeper.CloseAll(files)
		e := &recoveredEnd{channelEnd: &channelEnd{&StoredEnd{}, -1, r}}
		if err := e.open(data, files); err != nil {
			s.warnLost(err)
			e.discard()
			return
		}
		if relay := found.relays[e.stored.Relay]; relay != nil {
			e.runs = relay.head().committed.Load()
		} else if l := found.links[e.stored.Relay]; l != nil {
			e.runs = l.Committed()
		}
		e.departure, e.arrival = found.leaving[e.stored.Relay], found.arriving[e.stored.Relay]
		ends = append(ends, e)
	})
	return ends, err
}

// resumeEnd serves a recovered end, adds it to its migration, or discards it.
func (s *Steering) resumeEnd(e *recoveredEnd) error {
	switch stored := e.stored; {
	case stored.Served != nil && stored.Owner:
		return s.serve(e.channelEnd, e.fds[0], e.fds[1])
	case stored.Served != nil:
		return s.resumeFile(e)
	case stored.Owner && !stored.Named.listens():
		return s.resumeSocket(e)
	case stored.Owner:
		return s.resumeLeft(e)
	default:
		return s.resumeForwarder(e)
	}
}

func (s *Steering) resumeLeft(e *recoveredEnd) error {
	l := &left{channelEnd: e.channelEnd, channel: e.fds[0], listener: e.fds[1], queue: [2]int(e.fds[2:]),
		file: e.stored.Named.GetFollows().GetFile()}
	err := l.mapHandshake(e.channelEnd)
	switch {
	case err == nil && e.departure != nil:
		e.departure.keep(l)
	case err == nil && (e.runs || l.started.Load()): // without a relay, it only gives up its name
		s.wg.Go(func() { s.passConnections(l) })
	default:
		l.close()
	}
	return err
}

func (s *Steering) resumeForwarder(e *recoveredEnd) (err error) {
	f := &forwarder{Named: e.stored.Named, channelEnd: e.channelEnd, uid: e.stored.User, inode: e.stored.Inode,
		followed: e.stored.Followed, channel: e.fds[0], file: e.fds[1], beside: e.fds[2], watch: e.fds[3],
		nameless: e.fds[4], client: e.fds[5], unread: queue(e.fds[6:]), answers: queue(e.fds[8:])}
	f.alarm, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err = cmp.Or(err, f.mapHandshake(e.channelEnd)); err != nil {
		usock.CloseAll(e.fds[forwarderFiles:])
	} else if !f.listens() {
		f.resumeDatagrams(e.fds[forwarderFiles:])
	}
	switch {
	case err == nil && e.departure != nil:
		e.departure.forwarders = append(e.departure.forwarders, f)
	case err == nil && e.arrival != nil:
		e.arrival.forwarders = append(e.arrival.forwarders, f)
	case err == nil && e.runs:
		s.follow(f)
		s.startForwarder(f)
	default:
		f.close()
	}
	return err
}

func (e *StoredEnd) credentials() sys.Credentials {
	return sys.Credentials{UID: e.User, GID: e.Group, Groups: e.Groups}
}

func mapShared(file int, offset int64, size int) ([]byte, error) {
	mem, err := unix.Mmap(file, offset, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map a journal: %w", err)
	}
	return mem, nil
}

func unmap(mem *[]byte) {
	_ = unix.Munmap(*mem) // fails if it is nil
	*mem = nil
}
