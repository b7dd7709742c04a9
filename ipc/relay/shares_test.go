package relay

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/testkit"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

func TestLinkShares(t *testing.T) {
	r, number := &Relay{ctx: t.Context(), links: map[uint64]*Link{}}, uint64(0)
	testkit.CheckShares(t, func(uid uint32) func() {
		number++
		l := &Link{number: number}
		if l.call.Who.EUID = uid; r.admit(l) != nil {
			return nil
		}
		return func() { l.release(); r.forget(l) }
	})
}

func TestAttachmentShares(t *testing.T) {
	shelf, err := keeper.NewShelf()
	testkit.Must(t, err)
	fd, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	testkit.Must(t, err)
	defer usock.CloseAll([]int{fd})
	r := &Relay{shelf: shelf}
	testkit.CheckShares(t, func(uid uint32) func() {
		l, a := &Link{relay: r}, &attachment{Attachment: new(relaypb.Attachment), fd: fd}
		if l.call.Who.EUID = uid; l.storeNew(a, 64) != nil {
			return nil
		}
		return a.drop
	})
}
