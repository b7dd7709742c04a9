package dlm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

// The files of fs/dlm/config.c, lockspace.c and plock.c.
const (
	configFS    = "/sys/kernel/config"
	clusterDir  = configFS + "/dlm/cluster"
	commsDir    = clusterDir + "/comms/"
	spacesDir   = clusterDir + "/spaces/"
	eventPrefix = "/kernel/dlm/"
	controlDir  = "/sys" + eventPrefix
	plockDevice = "/dev/dlm_plock" // the last thing that the module makes
)

// set writes files of the kernel in a directory, in order: name, value, name, value …
func set(dir string, pairs ...string) error {
	for p := range slices.Chunk(pairs, 2) {
		f, err := os.OpenFile(dir+"/"+p[0], os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		_, err = f.WriteString(p[1])
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// but is err, unless that is of a kind that says: it is done already.
func but(err, done error) error {
	if errors.Is(err, done) {
		return nil
	}
	return err
}

func remove(dir string) error { return but(os.Remove(dir), fs.ErrNotExist) }

// configure tells the kernel who this node is. From then on lockspaces can be made.
func configure(cluster string, self id.Node, at netip.Addr) error {
	if _, err := os.Stat(configFS + "/dlm"); err != nil {
		if err := unix.Mount("configfs", configFS, "configfs", unix.MS_NOSUID|unix.MS_NODEV, ""); err != nil {
			return fmt.Errorf("mount %s: %w", configFS, err)
		}
	}
	if err := os.MkdirAll(clusterDir, 0o755); err != nil {
		return err
	}
	if err := set(clusterDir, "cluster_name", cluster, "recover_callbacks", "1"); err != nil {
		return err
	}
	if err := connect(self, at); err != nil {
		return err
	}
	return set(commsDir+self.String(), "local", "1")
}

// connect tells the kernel where a node is.
func connect(n id.Node, at netip.Addr) error {
	if err := disconnect(n); err != nil { // what a daemon left half done
		return err
	}
	if err := os.Mkdir(commsDir+n.String(), 0o755); err != nil {
		return err
	}
	return set(commsDir+n.String(), "nodeid", n.String(), "addr", string(sockaddr(at)))
}

// disconnect makes the kernel take a node for failed when it is missing from a lockspace: only then does GFS2 replay
// its journal (fs/dlm/member.c, dlm_lsop_recover_slot).
func disconnect(n id.Node) error { return remove(commsDir + n.String()) }

// sockaddr is a struct sockaddr_storage; the kernel fills in the port.
func sockaddr(a netip.Addr) []byte {
	b := make([]byte, 128)
	family, at := uint16(unix.AF_INET6), 8
	if a.Is4() {
		family, at = unix.AF_INET, 4
	}
	binary.NativeEndian.PutUint16(b, family)
	copy(b[at:], a.AsSlice())
	return b
}

func stop(name string) error { return but(set(controlDir+name, "control", "0"), fs.ErrNotExist) }

// start starts a lockspace that is stopped.
func start(s space) error {
	if err := setMembers(s.Name, s.Members); err != nil {
		return err
	}
	return set(controlDir+s.Name, "id", fmt.Sprint(spaceID(s.Name)), "control", "1")
}

// setMembers leaves alone who stays: the kernel would drop the locks of one that is added again.
func setMembers(name string, members []peer) error {
	dir := spacesDir + name + "/nodes/"
	have, err := os.ReadDir(dir)
	if err := but(err, fs.ErrNotExist); err != nil {
		return err
	}
	for _, e := range have {
		if !slices.ContainsFunc(members, func(p peer) bool { return p.Node.String() == e.Name() }) {
			if err := remove(dir + e.Name()); err != nil {
				return err
			}
		}
	}
	if len(members) == 0 {
		return remove(spacesDir + name)
	}
	for _, p := range members {
		if err := os.MkdirAll(dir+p.Node.String(), 0o755); err != nil {
			return err
		}
		if err := set(dir+p.Node.String(), "nodeid", p.Node.String()); err != nil {
			return err
		}
	}
	return nil
}

// finish ends the kernel's wait to be let in or out.
func finish(name string, result unix.Errno) error {
	return but(set(controlDir+name, "event_done", fmt.Sprint(-int(result))), fs.ErrNotExist)
}
