package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// Memory that nodes share stays where it is: segments of System V, and files of /dev/shm. The Inode names its object,
// which the roles iod of both nodes hold during the move (ipc/dsm). Its Path is none, so an earlier version refuses
// it.

// sharedTime is how long that role has for an answer.
const sharedTime = 10 * time.Second

const shmDir = "/dev/shm/"

// errNoRole says that a node has no role iod.
var errNoRole = errors.New("distributed shared memory is not available on this node")

// askIOD makes a request that is safe to repeat if iod exits.
func askIOD(ctx context.Context, method string, params, reply any) error {
	return api.Repeat(ctx, func() error { return askIODOnce(ctx, method, params, reply) })
}

// askIODAbout is askIOD for a method that takes the file to which a link of /proc leads.
func askIODAbout(ctx context.Context, link, method string, reply any) error {
	return api.Repeat(ctx, func() error {
		var st unix.Stat_t
		if err := unix.Stat(link, &st); err != nil { // a new iod learns the inode number from this
			return fmt.Errorf("stat: %w", err)
		}
		return askIODOnce(ctx, method, sys.FileID{Device: st.Dev, Inode: st.Ino}, reply)
	})
}

func askIODOnce(ctx context.Context, method string, params, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, sharedTime)
	defer cancel()
	return callIOD(ctx, method, params, reply)
}

// callIOD is askIODOnce without the time limit.
func callIOD(ctx context.Context, method string, params, reply any) error {
	c, err := api.DialPath(ctx, keeper.IODSocket)
	if err != nil {
		return errNoRole
	}
	defer func() { _ = c.Close() }()
	return c.Call(ctx, method, params, reply)
}

// leases is the objects that are held.
type leases []api.HeldMemory

func (l *leases) release() {
	for _, held := range *l {
		_ = askIOD(context.Background(), api.MethodReleaseMemory, held, nil) // else it ends by itself
	}
	*l = nil
}

func (in *Inode) is(held api.HeldMemory) bool {
	return in.Object == held.Name && in.Home == uint32(held.Home)
}

func (a area) mayBeShared() bool {
	return slices.ContainsFunc([]string{"/SYSV", shmDir, api.MemoryOfOthers}, func(prefix string) bool {
		return strings.HasPrefix(a.name, prefix)
	})
}

// SharesMemory reports whether a process maps what could be shared with other nodes.
func SharesMemory(pid int) bool {
	areas, _ := areasOf(pid, "maps") // it has ended
	return slices.ContainsFunc(areas, area.mayBeShared)
}

// takeShared gives an area its Inode if it is of such an object.
func (s *Snapshot) takeShared(a area) error {
	if s.keeper == nil {
		return s.takeShmArea(a)
	} else if !a.mayBeShared() || s.copiesShared(s.mappedFile(a), a.name) && !a.has("um") && !a.has("uw") {
		return nil
	} else if carried, err := s.carriesArea(a); carried || err != nil {
		return err
	}
	var held api.HeldMemory
	err := askIOD(context.Background(), api.MethodHoldMapping, api.Mapping{PID: s.p.PID, Start: a.Start}, &held)
	if errors.Is(err, errNoRole) || err == nil && held.Name == "" {
		return nil
	} else if err != nil {
		return err
	}
	if s.leases = append(s.leases, held); s.InJob() && held.Home == s.set.node && !leavesWithJob(&held) {
		return errors.New("the shared memory is stored on this node")
	}
	i := slices.IndexFunc(s.Inodes, func(in *Inode) bool { return in.is(held) })
	if i < 0 {
		i, s.links = len(s.Inodes), append(s.links, "")
		s.Inodes = append(s.Inodes, &Inode{Path: fmt.Appendf(nil, "shared memory %s of node %d", held.Name, held.Home),
			Home: uint32(held.Home), Object: held.Name, Mapped: true, Written: true})
	}
	a.mapObject(uint32(i + 1))
	return nil
}

// mapObject gives an area the Inode of an object.
func (a *Area) mapObject(n uint32) {
	// The target's userfaultfd takes no shared mapping that can never be written to; and no page may be waited for
	// before the process has left.
	a.Inode, a.Flags = n, slices.DeleteFunc(slices.Clone(a.Flags), func(flag string) bool {
		return flag == "um" || flag == "uw" || flag == "ms" && !a.has("sh")
	})
	if a.has("lo") {
		a.Flags = append(a.Flags, "lf")
	}
}

// findShared opens the file that this node has for an object.
func (r *Restorer) findShared(in *Inode) (int, error) {
	switch err := r.fetchSegment(in); {
	case err != nil:
		return -1, err
	case r.move == nil:
		return -1, errors.New("the image belongs to a migration and cannot be restored as a checkpoint")
	case r.DryRun || r.Provisional: // to join would stop the processes at its home
		return -1, askIOD(r.ctx, api.MethodReleaseMemory, api.HeldMemory{}, nil)
	}
	return r.holdShared(in)
}

func (r *Restorer) holdShared(in *Inode) (int, error) {
	held := api.HeldMemory{Home: id.Node(in.Home), Name: in.Object}
	if err := askIOD(r.ctx, api.MethodHoldMemory, held, &held); err != nil {
		return -1, err
	}
	r.leases = append(r.leases, held)
	role, err := r.keep(unix.PidfdOpen(held.PID, 0))
	if err != nil {
		return -1, err
	}
	return r.keep(unix.PidfdGetfd(role, held.FD, 0))
}

// takeAliased gives an open file its Inode if it is one of /dev/shm that all nodes see.
func (s *Snapshot) takeAliased(f *openFile) (bool, error) {
	if s.keeper == nil || !strings.HasPrefix(f.link, shmDir) || s.copiesShared(f.path(), f.link) {
		return false, nil
	} else if file, err := s.set.shmFile(f.path(), f.link); err != nil || file != nil && file.Obstacle == "" {
		return false, err
	}
	in := &Inode{Path: []byte(f.link), Mode: f.stat.Mode, Number: f.stat.Ino, Written: true}
	err := askIODAbout(context.Background(), f.path(), api.MethodShmAlias, &in.Alias)
	if errors.Is(err, errNoRole) || err == nil && in.Alias == "" {
		return false, nil
	}
	s.Inodes, s.links = append(s.Inodes, in), append(s.links, f.path())
	f.Inode = uint32(len(s.Inodes))
	return true, err
}

// findAliased opens such a file, by its name if it still has that. So it stays when the process has left.
func (r *Restorer) findAliased(in *Inode) (int, error) {
	fd, err := r.look([]byte(in.Alias))
	if err != nil {
		return -1, err
	}
	var its, other unix.Stat_t
	if named, err := r.look(in.Path); err == nil && cmp.Or(unix.Fstat(fd, &its), unix.Fstat(named, &other)) == nil &&
		its.Dev == other.Dev && its.Ino == other.Ino {
		fd = named
	}
	return r.openAgain(fd, unix.O_RDONLY)
}

// serveShared has the role serve the areas. That needs the process to be root's, as pull does.
func (r *Restorer) serveShared() error {
	for _, a := range r.Areas {
		i := slices.IndexFunc(r.leases, func(held api.HeldMemory) bool {
			return a.Inode != 0 && r.Inodes[a.Inode-1].is(held)
		})
		if i < 0 {
			continue
		}
		fd, err := r.p.Main().Call("userfaultfd", unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK)
		if err != nil {
			return err
		}
		if err := askIOD(r.ctx, api.MethodServeMapping, api.Mapping{PID: r.p.PID, Start: a.Start, End: a.End,
			Token: r.leases[i].Token, Uffd: int(fd), Private: !a.has("sh")}, nil); err != nil {
			return fmt.Errorf("%s: %w", r.Inodes[a.Inode-1].Path, err)
		}
		if _, err := r.p.Main().Call("close", unix.SYS_CLOSE, fd); err != nil {
			return err
		}
	}
	return nil
}
