package pid1

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

const (
	// maxLogins are let in at a time; more wait. Each has loginTime.
	maxLogins = 8
	loginTime = 30 * time.Second
)

// offerLinks serves keeper.Dial from now on, if it does not yet. Its goroutines end with the process.
func (d *initd) offerLinks() error {
	if d.offered {
		return nil
	}
	d.offered = true
	path := filepath.Join(d.o.RunDir, keeper.Socket)
	_ = os.Remove(path)
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: path, Net: "unixpacket"})
	if err != nil {
		return err
	}
	for range maxLogins {
		go d.acceptLinks(l)
	}
	return os.Chmod(path, 0o600)
}

func (d *initd) acceptLinks(from *net.UnixListener) {
	for {
		c, err := from.AcceptUnix()
		if err != nil { // as for want of descriptors
			time.Sleep(firstDelay)
			continue
		}
		if administers(c) && c.SetDeadline(time.Now().Add(loginTime)) == nil {
			l := &link{conn: c, log: d.log, store: d.store, ring: d.ring, rights: letsIn}
			l.safely("read", l.read)
		}
		_ = c.Close()
	}
}

// administers reports whether the other side is root with CAP_SYS_ADMIN: it gains nothing by what is kept here.
func administers(c *net.UnixConn) bool {
	var peer *unix.Ucred
	if sys.Control(c, func(fd int) (err error) {
		peer, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return err
	}) != nil || peer.Uid != 0 || peer.Pid == 0 {
		return false
	}
	var caps [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3, Pid: peer.Pid}, &caps[0])
	own, _ := os.Readlink("/proc/self/ns/user")
	its, _ := os.Readlink("/proc/" + strconv.Itoa(int(peer.Pid)) + "/ns/user")
	return err == nil && own == its && caps[0].Effective&(1<<unix.CAP_SYS_ADMIN) != 0
}
