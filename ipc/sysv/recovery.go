package sysv

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// Names in PID 1's descriptor store.
const storedMessages, storedDeputies, storedUsers = "sysv messages", "sysv deputies", "sysv last users"

// storedFile returns a memory file that outlives iod.
func (s *Service) storedFile(name string) (*os.File, error) {
	f, err := s.host.Keep.Take(name)
	if errors.Is(err, fs.ErrNotExist) {
		if f, err = sys.MemoryFile(name, 0, nil); err == nil {
			err = s.host.Keep.Put(name, f)
		}
	}
	return f, err
}

// inherit opens the ledger and takes over the deputies of the previous iod.
func (s *Service) inherit() error {
	messages, err := s.storedFile(storedMessages)
	if err == nil {
		s.last.file, err = s.storedFile(storedUsers)
	}
	if err == nil {
		s.ledger, err = openLedger(filepath.Join(keeper.RunDir, "sysv.ledger"), messages)
	}
	if err != nil {
		return err
	}
	return s.host.Keep.Replace(storedDeputies, s.deputies.shelf, func(files []*os.File) {
		if d, err := s.deputies.inherit(files, s.ledger); err != nil {
			s.host.Log.Error("cannot take over a helper process; its SEM_UNDO adjustments are applied now",
				"op", "sysv", "err", err)
		} else if d != nil {
			s.undo.inherit(d)
		}
	})
}

func (u *undo) inherit(d *deputy) {
	p := newProcess(processKey{id.Node(d.get(fieldOrigin)), int32(d.get(fieldOwner))}, d)
	p.node.Store(uint32(d.get(fieldNode)))
	u.processes[p.key], u.inherited = p, append(u.inherited, p)
	u.unchecked.add(p)
}

// resume watches the inherited processes. It waits for the membership, without which every node would seem dead.
func (s *Service) resume(ctx context.Context) {
	u := &s.undo
	for {
		_, changed := u.host.Members()
		if _, known := u.host.Session(0); known {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
	s.ledger.bind(s.host.Life)
	for _, p := range u.inherited {
		u.begin(func() { u.follow(p) })
	}
}

// assign records whose adjustments the deputy has.
func (d *deputy) assign(key processKey, s iod.Session) {
	d.set(fieldOwnLife, int64(s.Own))
	d.set(fieldPeerLife, int64(s.Peer))
	d.set(fieldOrigin, int64(key.origin))
	d.set(fieldOwner, int64(key.pid))
}

func (d *deputy) session() iod.Session {
	return iod.Session{Own: id.Incarnation(d.get(fieldOwnLife)), Peer: id.Incarnation(d.get(fieldPeerLife))}
}
