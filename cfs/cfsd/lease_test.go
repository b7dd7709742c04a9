package cfsd

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// leaseReader is a PID 1 whose cfs daemon reads the lease as soon as it starts.
type leaseReader struct{ found Lease }

func (*leaseReader) Put(string, *os.File) error { return nil }

func (*leaseReader) Drop(string) error { return nil }

func (*leaseReader) Listen(_, network, addr string) (net.Listener, error) {
	l, err := net.ListenUnix(network, &net.UnixAddr{Name: addr})
	if err == nil {
		l.SetUnlinkOnClose(false)
	}
	return l, err
}

func (r *leaseReader) StartCFS() (err error) {
	r.found, err = loadLease()
	return err
}

// TestLeasePrecedesFirstMount: a node may be paused before its next renewal, and its clients must notice that.
func TestLeasePrecedesFirstMount(t *testing.T) {
	testkit.NeedRoot(t, "it mounts its own /run")
	keep, lease := &leaseReader{}, Lease{Incarnation: 7, Until: time.Hour}
	testkit.Must(t, sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		} else if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		} else if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, ""); err != nil {
			return err
		}
		c := &Control{keep: keep}
		prepared := errors.Join(os.Mkdir(keeper.RunDir, 0o755), c.Renew(lease))
		_, err := c.Change(func(p *Plan) { p.Mounts = []Mount{{Dir: "/srv"}} })
		return errors.Join(prepared, err)
	}))
	testkit.Equal(t, "the lease at the start of the daemon", keep.found, lease)
}
