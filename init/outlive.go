package pid1

import (
	"log/slog"
	"os"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sys/unix"
)

// outlive is systemd's store of files for the service that this process is (FDSTORE=1 in
// sd_notify(3)). What is kept there, too, comes back at the next start, so that to users'
// programs a kill of this process is no more than that of a role. Without a socket it keeps nothing.
type outlive struct {
	socket string // of systemd
	log    *slog.Logger
}

// put has systemd keep a duplicate of f, instead of what it kept under this name. It is not
// to watch the file (FDPOLL=0): every request of the gate and to /proc would wake it.
func (o *outlive) put(name string, f *os.File) {
	if o.socket == "" {
		return
	}
	o.drop(name)
	raw, err := f.SyscallConn() // not Fd, which would make the file blocking
	if err == nil {
		err = raw.Control(func(fd uintptr) { o.tell("FDSTORE=1\nFDPOLL=0\nFDNAME="+name, unix.UnixRights(int(fd))) })
	}
	if err != nil {
		o.log.Warn("a file descriptor will not survive a restart of this process",
			"op", "store", "file", name, "err", err)
	}
}

func (o *outlive) drop(name string) {
	if o.socket != "" {
		o.tell("FDSTOREREMOVE=1\nFDNAME="+name, nil)
	}
}

// tell sends one message. It never waits.
func (o *outlive) tell(message string, rights []byte) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.Sendmsg(fd, []byte(message), rights, &unix.SockaddrUnix{Name: o.socket},
			unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		_ = unix.Close(fd)
	}
	if err != nil {
		o.log.Warn("cannot store file descriptors with systemd", "op", "store", "err", err)
	}
}

// inherit has the files kept from now on outlive this process where systemd started it, and
// takes those that outlived an earlier one.
func (d *initd) inherit() {
	d.store.outlive = outlive{socket: os.Getenv("NOTIFY_SOCKET"), log: d.log} // the role node needs the variable, too
	for _, f := range activation.Files(true) {
		d.store.files[f.Name()] = f
	}
}
