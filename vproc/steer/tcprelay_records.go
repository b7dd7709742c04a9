package steer

import (
	"cmp"
	"errors"
	"os"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/keeper"
	"ssi/vproc/socket"
)

// A relay is stored from its creation. If a stored departure or arrival lists it, that decides whether it runs after
// a crash. Otherwise it runs if its journal is marked as committed.

// descriptors returns the descriptors that are stored, in order. Only trailing ones can be missing.
func (r *tcpRelay) descriptors() []*int {
	return []*int{&r.journal, &r.far, &r.near, &r.stage[0], &r.stage[1], &r.mark}
}

// store creates or updates the record of a relay. It does nothing before Recover.
func (s *Steering) store(r *tcpRelay) error {
	s.mu.Lock()
	shelf, uid := s.storedRelays, s.relays[r]
	s.mu.Unlock()
	if shelf == nil {
		return nil
	}
	data, err := proto.Marshal(&StoredRelay{Version: journalVersion, Id: r.id, User: uid, Type: int32(r.kind),
		Inode: r.inode, Shared: r.shared, Packets: r.packets})
	if err != nil {
		return err
	}
	var fds []int
	for _, fd := range r.descriptors() {
		if *fd >= 0 {
			fds = append(fds, *fd)
		}
	}
	r.record = cmp.Or(r.record, shelf.NewRecord())
	return r.record.Store(data, fds...)
}

// openRelay returns a stored relay, and closes the files.
func openRelay(stored *StoredRelay, files []*os.File) (_ *tcpRelay, err error) {
	defer keeper.CloseAll(files)
	r := emptyRelay()
	fds := r.descriptors()
	if stored.Version != journalVersion || len(files) < 2 || len(files) > len(fds) {
		return nil, errors.New("a stored relay has an unsupported format")
	}
	r.id, r.kind, r.inode = stored.Id, int(stored.Type), stored.Inode
	r.shared, r.packets = stored.Shared, stored.Packets
	r.alarm, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	for i := 0; i < len(files) && err == nil; i++ {
		*fds[i], err = dupFile(files[i])
	}
	if err = cmp.Or(err, r.mapJournal()); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// recoveredRelays has the stored relays that no migration has claimed, by ID.
type recoveredRelays map[uint64]*tcpRelay

// recoverRelays takes over the stored relays without starting them. The lock is held.
func (s *Steering) recoverRelays(keep *keeper.Client, found recoveredRelays) (err error) {
	s.storedRelays, err = keep.Records("migration-relays", func(record *keeper.Record, data []byte, files []*os.File) {
		var stored StoredRelay
		if proto.Unmarshal(data, &stored) != nil {
			stored.Reset() // which openRelay rejects
		}
		r, err := openRelay(&stored, files)
		if err != nil {
			record.Drop()
			s.warnLost(err)
			return
		}
		r.record, found[r.id], s.relays[r] = record, r, stored.User
		s.relayUsers.Add(stored.User)
	})
	return err
}

// claim removes and returns relays. It omits those that have already been ended.
func (found recoveredRelays) claim(ids []uint64) (relays []*tcpRelay) {
	for _, id := range ids {
		if r := found[id]; r != nil {
			relays = append(relays, r)
			delete(found, id)
		}
	}
	return relays
}

func idsOf(relays []*tcpRelay) (ids []uint64) {
	for _, r := range relays {
		ids = append(ids, r.id)
	}
	return ids
}

// restart starts or ends each of the relays.
func (s *Steering) restart(found recoveredRelays) {
	for _, r := range found {
		if r.head().committed.Load() {
			socket.Revive(r.far) // a departure may have begun
			s.start(r)
		} else {
			s.end(r)
		}
	}
}
