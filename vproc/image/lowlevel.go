package image

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"ssi/vproc/inject"
	"ssi/vproc/socket"
)

// kindLowLevel is a raw, ping, netlink or packet socket of a migrating job. Data is a socket.LowLevel.
const kindLowLevel = "low-level socket"

func (s *Snapshot) describeLowLevel(f *openFile) error {
	if s.set == nil || s.set.web == nil {
		return errors.New("only TCP, UDP and Unix sockets can be migrated without `migrate -j`")
	}
	l, err := s.set.web.DescribeLowLevel(f.own)
	if f.Kind = kindLowLevel; err == nil {
		f.Data, err = proto.Marshal(l)
	}
	return err
}

// makeLowLevel makes these sockets while the process can still stay where it is.
func (r *Restorer) makeLowLevel() error {
	for _, f := range r.Files {
		if f.Kind != kindLowLevel || r.Provisional {
			continue
		}
		var l socket.LowLevel
		if r.move == nil || proto.Unmarshal(f.Data, &l) != nil {
			return ErrDamaged
		}
		fd, err := r.keep(l.Make(r.Credentials.identity()))
		if err != nil {
			return fmt.Errorf("descriptor %d: %w", f.first(), err)
		}
		r.steered[f] = fd
	}
	return nil
}

// takeRings describes a mapping of a packet socket. Its content is zero, or the socket has been refused.
func (s *Snapshot) takeRings(a area) error {
	var l socket.LowLevel
	i := slices.IndexFunc(s.open, func(f *openFile) bool { return f.link == a.name && f.Kind == kindLowLevel })
	if i < 0 || proto.Unmarshal(s.open[i].Data, &l) != nil || a.size() != l.RingSize() {
		return errors.New("the mapping is not the whole ring of a packet socket that only this process has open")
	}
	a.RingsOf = new(int32(s.open[i].first()))
	return nil
}

func (r *Restorer) mapRings(b *inject.Batch, a *Area) error {
	i := slices.IndexFunc(r.Files, func(f *File) bool { return f.first() == int(a.GetRingsOf()) })
	if i < 0 || r.Files[i].Kind != kindLowLevel {
		return fmt.Errorf("%w: the mapping at %#x has no socket", ErrDamaged, a.Start)
	}
	r.lend(b, r.steered[r.Files[i]])
	a.mapAgain(b)
	return nil
}
