package image

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// Values of an epoll are descriptor, events and data of each file that it watches. A watch outlasts its descriptor
// while the file has another. Renumbered has the same three values for each of those, and then that other descriptor.
//
// A watch with EPOLLONESHOT is disarmed after its event: it has no events, not even EPOLLHUP and EPOLLERR.
// epoll_ctl(2) always adds those two, so the restore makes the watch fire once.
const (
	// watchFlags is EP_PRIVATE_BITS of fs/eventpoll.c.
	watchFlags = unix.EPOLLWAKEUP | unix.EPOLLONESHOT | unix.EPOLLET | unix.EPOLLEXCLUSIVE
	anyEvent   = unix.EPOLLIN | unix.EPOLLPRI | unix.EPOLLOUT
	eventSize  = 12 // of struct epoll_event
)

type watch struct{ fd, events, data uint64 }

func (w watch) disarmed() bool { return w.events&unix.EPOLLONESHOT != 0 && w.events&^watchFlags == 0 }

// watchesIn parses proc_pid_fdinfo(5).
func watchesIn(info []byte) (all []watch) {
	for line := range strings.Lines(string(info)) {
		var w watch
		if _, err := fmt.Sscanf(line, "tfd: %d events: %x data: %x", &w.fd, &w.events, &w.data); err == nil {
			all = append(all, w)
		}
	}
	return all
}

func describeEpoll(s *Snapshot, f *openFile) error {
	seen := map[uint64]int{} // one descriptor can have named several files
	for _, w := range watchesIn(f.info) {
		nth := seen[w.fd]
		seen[w.fd]++
		is := func(fd int) bool { return sys.Watches(f.pid, f.fd, int(w.fd), nth, s.p.Task(), fd) }
		if !is(int(w.fd)) {
			if f.Passed {
				return fmt.Errorf("cannot identify the files that epoll watches; %w", socket.ErrBusy)
			}
			i := slices.IndexFunc(s.open, func(o *openFile) bool { return !o.Passed && is(o.fd) })
			if i < 0 || w.disarmed() || int(w.fd) == f.fd {
				return fmt.Errorf("epoll watches a file that is no longer open as descriptor %d", w.fd)
			}
			f.Renumbered = append(f.Renumbered, w.fd, w.events, w.data, uint64(s.open[i].fd))
			continue
		}
		if w.disarmed() {
			if err := s.checkDisarmed(int(w.fd)); err != nil {
				return err
			}
		}
		f.Values = append(f.Values, w.fd, w.events, w.data)
	}
	return sharedWith(s.others.sharer(f))
}

// checkDisarmed fails if a watch could not be made to fire, and its file can hang up.
func (s *Snapshot) checkDisarmed(fd int) error {
	own, err := s.p.File(fd)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(own) }()
	var st unix.Stat_t
	if err := unix.Fstat(own, &st); err != nil {
		return err
	}
	listens, _ := unix.GetsockoptInt(own, unix.SOL_SOCKET, unix.SO_ACCEPTCONN) // else it is no socket
	if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFIFO && kind != unix.S_IFSOCK || listens == 1 ||
		sys.Events(own, anyEvent) != 0 {
		return nil
	}
	return fmt.Errorf("its one-shot watch of descriptor %d has fired, and is not armed again; %w", fd, socket.ErrBusy)
}

func reopenEpoll(r *Restorer, _ *File) (int, error) {
	return r.keep(unix.EpollCreate1(unix.EPOLL_CLOEXEC))
}

func finishEpoll(r *Restorer, f *File, b *inject.Batch) error {
	if len(f.Values)%3 != 0 || len(f.Renumbered)%4 != 0 {
		return ErrDamaged
	}
	for v := range slices.Chunk(f.Renumbered, 4) {
		r.addRenumbered(b, f.first(), watch{v[0], v[1], v[2]}, v[3])
	}
	var disarmed []watch
	for v := range slices.Chunk(f.Values, 3) {
		if w := (watch{v[0], v[1], v[2]}); w.disarmed() {
			disarmed = append(disarmed, w)
		} else {
			w.set(b, f.first(), unix.EPOLL_CTL_ADD, w.events)
		}
	}
	return r.addDisarmed(f.first(), disarmed, b)
}

// addRenumbered adds a watch while its file, which is open as fd, has its former descriptor again.
func (r *Restorer) addRenumbered(b *inject.Batch, epoll int, w watch, fd uint64) {
	const what = "renumber a descriptor for epoll"
	spare, flags, used := r.tracer, 0, false
	for _, f := range r.Files {
		if closes, has := f.Descriptors[int32(w.fd)]; has {
			if used = true; closes {
				flags = unix.O_CLOEXEC
			}
		}
	}
	if used {
		b.Call(what, unix.SYS_DUP3, w.fd, spare, 0)
	}
	b.Call(what, unix.SYS_DUP3, fd, w.fd, 0)
	if w.set(b, epoll, unix.EPOLL_CTL_ADD, w.events); used {
		b.Call(what, unix.SYS_DUP3, spare, w.fd, flags)
		b.Call(what, unix.SYS_CLOSE, spare)
	} else {
		b.Call(what, unix.SYS_CLOSE, w.fd)
	}
}

// addDisarmed adds watches to an empty epoll at once, and collects their events. It leaves the rest in b.
func (r *Restorer) addDisarmed(epoll int, watches []watch, b *inject.Batch) error {
	if len(watches) == 0 {
		return nil
	}
	var now inject.Batch
	for _, w := range watches {
		w.set(&now, epoll, unix.EPOLL_CTL_ADD, w.events|anyEvent)
	}
	now.Call("disarm one-shot watches", unix.SYS_EPOLL_PWAIT, epoll, make([]byte, eventSize*len(watches)),
		len(watches), 0, 0, 0)
	if err := r.p.Main().Run(&now); err != nil {
		return err
	}
	info, err := proc.File(r.p.PID, fmt.Sprint("fdinfo/", epoll))
	for _, w := range watchesIn(info) {
		if !w.disarmed() { // its file is not ready
			w.set(b, epoll, unix.EPOLL_CTL_MOD, w.events&watchFlags)
		}
	}
	return err
}

func (w watch) set(b *inject.Batch, epoll, operation int, events uint64) {
	b.Call(fmt.Sprintf("add descriptor %d to epoll", w.fd), unix.SYS_EPOLL_CTL, epoll, operation, w.fd,
		append(inject.Bytes(uint32(events)), inject.Bytes(w.data)...))
}
