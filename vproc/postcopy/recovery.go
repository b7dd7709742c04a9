package postcopy

import (
	"encoding/binary"
	"errors"
	"io"
	"os"

	"ssi/internal/id"
	"ssi/internal/keeper"
)

// label says what a pull is for. A file of that and the userfaultfd of a space are a set on the shelf.
type label struct {
	Token Token
	From  id.Node
	PID   int32
}

// Recover kills the processes whose pulls an earlier daemon has left with process 1, and has that keep those to come.
func (s *Service) Recover(keep *keeper.Client) (err error) {
	var failed error
	pulls := map[label]*Pull{}
	if s.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	err = keep.Replace("pulls", s.shelf, func(set []*os.File) {
		var l label
		_ = binary.Read(io.NewSectionReader(set[0], 0, pageSize), binary.BigEndian, &l) // it is only for messages
		if pulls[l] == nil {
			pulls[l] = s.newPull(l, set[0])
		} else {
			_ = set[0].Close()
		}
		space := newSpace(set[1])
		space.unknown = true
		_ = space.uffd.WakeAll() // its faults may have been read
		failed = errors.Join(failed, pulls[l].keep(space))
	})
	for _, p := range pulls {
		p.end(errors.New("the daemon that fetched its memory has died"))
		p.abandon()
		p.start()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publishIdle()
	return errors.Join(err, failed)
}
