package fifo

import (
	"strconv"
	"testing"

	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/special"
	"ssi/internal/testkit"
	"ssi/ipc/relay"
)

func stoppedFifos() *fifos {
	return &fifos{host: &iod.Host{Self: 1}, ctx: testkit.Canceled(), table: map[special.File]*fifo{}}
}

func TestTableShares(t *testing.T) {
	s := stoppedFifos()
	testkit.CheckShareSize(t, 8192, func(uid uint32) func() {
		f, err := s.getFor(uid, special.File(strconv.Itoa(len(s.table))))
		if err != nil {
			f, err = s.getFor(uid, "0") // a fifo that is in use needs no share
			testkit.Must(t, err)
			s.put(f)
			return nil
		}
		if got := s.linkUser(f).EUID; got != uid {
			t.Fatalf("the link of user %d is charged to %d", uid, got)
		}
		return func() { s.put(f) }
	})
}

func TestLeftoverShares(t *testing.T) {
	s, data := stoppedFifos(), make([]byte, 1<<20)
	testkit.CheckShareSize(t, 128, func(uid uint32) func() {
		f := &fifo{uid: uid, seat: theSeat, leftovers: map[id.Node]*leftover{}}
		if s.keepLeftover(f, 2, relay.Leftover{FD: -1, Data: [][]byte{data}}); f.leftovers[2].Lost {
			return nil
		}
		return func() { s.takeLeftover(f, 2) }
	})
}
