package pid1

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// What the roles get for a life: see role.prepare.

// nothing is for roles that need no descriptors.
func nothing(*role) ([]*os.File, []string, error) { return nil, nil, nil }

// withLink is for a role that needs only a link by which it leaves files here, takes those
// of others, and asks for what it may: the mount role leaves its file system, rexecd its socket and getty the
// listener of whom it lets into the process space, for their next lives.
func (d *initd) withLink(may rights) func(*role) ([]*os.File, []string, error) {
	return func(r *role) (_ []*os.File, _ []string, err error) {
		var theirs *os.File
		if r.link, theirs, err = newLink(d.log, d.store, d.ring, d.requests, may); err != nil {
			return nil, nil, err
		}
		env := []string{keeper.FDEnv + "=3"}
		if may == keepsFiles || may == runsNode {
			env = append(env, d.cgroupEnv())
		}
		return []*os.File{theirs}, env, nil
	}
}

// prepareSpawn gives the spawn role its socket, and a link by which it leaves
// files here: the gate's listener must outlive it and the node role.
func (d *initd) prepareSpawn(r *role) ([]*os.File, []string, error) {
	if d.listener == nil {
		if err := d.listen(); err != nil {
			return nil, nil, err
		}
	}
	fd, err := unix.FcntlInt(d.listener.Fd(), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return nil, nil, fmt.Errorf("socket of the spawn daemon: %w", err)
	}
	socket := os.NewFile(uintptr(fd), "spawn")
	link, _, err := d.withLink(keepsFiles)(r)
	if err != nil {
		_ = socket.Close()
		return nil, nil, err
	}
	return append([]*os.File{socket}, link...), []string{keeper.FDEnv + "=4", d.cgroupEnv()}, nil
}

// cgroupEnv tells a role where the users' processes are: rexecd ends the guests at a fence.
func (d *initd) cgroupEnv() string { return keeper.CgroupEnv + "=" + string(d.cgroup) }
