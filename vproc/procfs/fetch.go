package procfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

const (
	// maxFile is how long a file may be that is fetched.
	maxFile = 4 << 20
	// maxFetches is how many are read at once: reading a file of a process may
	// block for as long as the process blocks it.
	maxFetches, maxWaitingFetches = 96, 1024
	// maxAlso is of how many more processes one question is, maxAlsoBytes what the answers to those may have
	// in all, and alsoWait how long they are waited for.
	maxAlso      = 256
	maxAlsoBytes = 1 << 20
	alsoWait     = 50 * time.Millisecond
	// maxNames is how many names a listing has: descriptors or threads.
	maxNames = 1 << 17
)

// Fetcher reads and writes files of the processes of this node for other nodes.
type Fetcher struct {
	// Goto, if set, moves a process for a user; see fileGoto.
	Goto func(ctx context.Context, pid id.PID, node int, uid uint32) unix.Errno

	self  id.Node
	dir   *os.File // the plain proc(5) of the node
	slots *rate.Semaphore
}

// NewFetcher reads from the proc(5) at root. The caller closes the fetcher.
func NewFetcher(root string) (*Fetcher, error) {
	d, err := os.Open(root)
	if err != nil {
		return nil, fmt.Errorf("open the process list: %w", err)
	}
	return &Fetcher{dir: d, slots: rate.NewSemaphore(maxFetches, maxWaitingFetches)}, nil
}

// closeTime is how long Close waits for reads that cannot be interrupted.
const closeTime = time.Second

// Close closes the directory; no call may be running. Reads that a call did not wait
// for may be, and one that hangs keeps the directory open.
func (f *Fetcher) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTime)
	defer cancel()
	for range maxFetches {
		if f.slots.Acquire(ctx, 0) != nil {
			return errno.New(errno.Timeout, "read /proc", 0, "a read is blocked")
		}
	}
	return f.dir.Close()
}

// Fetch implements the service: what the kernel says is in the reply; the error is
// of requests that never reach it.
func (f *Fetcher) Fetch(ctx context.Context, req *FetchRequest) (*FetchReply, error) {
	c := req.GetCaller()
	if c == nil || len(c.GetGroups()) > 1<<16 { // NGROUPS_MAX
		return nil, errno.New(errno.Invalid, "read /proc", 0,
			"the request has no caller, or the caller is in too many groups")
	}
	path, ok := pathOf(req)
	if !ok {
		return nil, errno.New(errno.Invalid, "read /proc", 0, "%q is not available to other nodes", req.GetPath())
	}
	if req.GetPath() == files[fileGoto].name {
		return f.move(ctx, req), nil
	} else if req.GetPath() == files[fileContext].name {
		return &FetchReply{Data: contextOf(f.dir, id.PID(req.GetPid()), f.self)}, nil
	}
	also, ok := alsoOf(req)
	if !ok {
		return nil, errno.New(errno.Invalid, "read /proc", 0, "too many processes in one request: %d",
			len(req.GetAlso()))
	}
	if err := f.slots.Acquire(ctx, c.GetUid()); err != nil {
		return nil, errno.New(errno.Full, "read /proc", 0,
			"user %d has too many reads in progress; a process may be blocking them", c.GetUid())
	}
	read := make(chan *FetchReply, 1+len(also)) // so that it waits for nobody
	go func() {                                 // reading cannot be interrupted; the slot is held as long as it lasts
		defer f.slots.Release(c.GetUid())
		defer close(read)
		who := sys.Credentials{UID: c.GetUid(), GID: c.GetGid(), Groups: c.GetGroups()}
		if err := sys.As(who, func() error { f.all(ctx, req, path, also, read); return nil }); err != nil {
			// who it is was not taken on
			read <- &FetchReply{Errno: uint32(sys.Errno(err))}
		}
	}()
	var rep *FetchReply
	select {
	case rep = <-read:
	case <-ctx.Done():
		return nil, errno.New(errno.Timeout, "read /proc", 0, "%s: %w", path, ctx.Err())
	}
	enough := time.NewTimer(alsoWait)
	defer enough.Stop()
	for {
		select {
		case more, ok := <-read:
			if ok {
				rep.Also = append(rep.Also, more)
				continue
			}
		case <-enough.C:
		case <-ctx.Done():
		}
		return rep, nil
	}
}

// move serves a write to fileGoto.
func (f *Fetcher) move(ctx context.Context, req *FetchRequest) *FetchReply {
	node, err := strconv.Atoi(strings.TrimSpace(string(req.GetData())))
	if err != nil || f.Goto == nil {
		return &FetchReply{Errno: uint32(unix.EINVAL)}
	}
	e := f.Goto(ctx, id.PID(req.GetPid()), node, req.GetCaller().GetUid())
	return &FetchReply{Errno: uint32(e), Written: uint32(len(req.GetData()))}
}

// all does what req asks, and then the same for those that it asks for, too, as long as there is room and time.
func (f *Fetcher) all(ctx context.Context, req *FetchRequest, path string, also []string, read chan<- *FetchReply) {
	one := func(path string) *FetchReply {
		rep := &FetchReply{}
		rep.Errno = uint32(sys.Errno(f.do(req, path, rep)))
		return rep
	}
	read <- one(path)
	size := 0
	for _, path := range also {
		rep := one(path)
		if size += len(rep.GetData()); size > maxAlsoBytes || ctx.Err() != nil {
			return
		}
		read <- rep
	}
}

// alsoOf is the files that are asked for, too.
func alsoOf(req *FetchRequest) (paths []string, ok bool) {
	if len(req.GetAlso()) > maxAlso || len(req.GetAlso()) > 0 && req.GetWhat() != What_READ {
		return nil, false
	}
	for _, pid := range req.GetAlso() {
		path, ok := pathOf(&FetchRequest{Pid: pid, Path: req.GetPath()})
		if !ok || pid == 0 {
			return nil, false
		}
		paths = append(paths, path)
	}
	return paths, true
}

// pathOf is the file below proc(5), if it is one of those that are told: nothing
// that could block, that has side effects, or that leads out of it.
func pathOf(req *FetchRequest) (string, bool) {
	path := req.GetPath()
	if req.GetPid() == 0 {
		return path, req.GetWhat() == What_READ && slices.Contains(nodeFiles[:], path) ||
			req.GetWhat() == What_LIST && path == "."
	}
	write := req.GetWhat() == What_WRITE
	if req.GetPid() < 0 || req.GetPid() >= 1<<pidBits || write == (len(req.GetData()) == 0) ||
		len(req.GetData()) > fuse.MinWrite {
		return "", false
	}
	top, rest, deep := strings.Cut(path, "/")
	i := slices.IndexFunc(files[:], func(f procFile) bool { return f.name == top })
	if i <= 0 {
		return "", false
	}
	ok := false
	switch f := files[i]; {
	case write:
		ok = !deep && f.writable()
	case f.source == pushed || f.source == fetched:
		ok = !deep && req.GetWhat() == What_READ
	case f.source == link:
		ok = !deep && req.GetWhat() == What_LINK
	case f.source == names:
		ok = deep && req.GetWhat() == What_LINK && slices.Contains(namespaces[:], rest)
	case !deep:
		ok = f.source == numbers && req.GetWhat() == What_LIST
	case i == fileTask:
		tid, name, _ := strings.Cut(rest, "/")
		_, number := pidOf(tid)
		ok = number && req.GetWhat() == What_READ && name != "" &&
			slices.ContainsFunc(taskFiles[:], func(f procFile) bool { return f.name == name })
	case i == fileFD || i == fileFDInfo:
		_, err := strconv.ParseUint(rest, 10, numberBits)
		want := What_LINK
		if i == fileFDInfo {
			want = What_READ
		}
		ok = err == nil && req.GetWhat() == want
	}
	return strconv.Itoa(int(req.GetPid())) + "/" + path, ok
}

// do runs on a thread with the credentials of the caller.
func (f *Fetcher) do(req *FetchRequest, path string, rep *FetchReply) error {
	dir := int(f.dir.Fd())
	if req.GetPid() != 0 {
		var err error
		if dir, path, err = f.process(path); err != nil {
			return err
		}
		defer func() { _ = unix.Close(dir) }()
	}
	if req.GetWhat() == What_LINK {
		var err error
		rep.Data, err = readLink(dir, path)
		return err
	}
	flags := unix.O_NONBLOCK
	switch req.GetWhat() {
	case What_LIST:
		flags = unix.O_DIRECTORY
	case What_WRITE:
		flags = unix.O_WRONLY
	}
	d, err := openIn(dir, path, flags)
	if err != nil {
		return err
	}
	defer func() { _ = d.Close() }()
	switch req.GetWhat() {
	case What_WRITE:
		var n int
		n, err = unix.Write(int(d.Fd()), req.GetData()) // once: what a second one means, the file decides
		rep.Written = uint32(max(n, 0))
	case What_LIST:
		if rep.Names, err = d.Readdirnames(maxNames); errors.Is(err, io.EOF) {
			err = nil
		}
	default:
		rep.Data, err = io.ReadAll(io.LimitReader(d, maxFile+1))
		if err == nil && len(rep.Data) > maxFile {
			rep.Data, err = nil, unix.EFBIG
		}
		if fd, is := strings.CutPrefix(path, "fdinfo/"); is && err == nil {
			n, _ := strconv.Atoi(fd)          // pathOf has checked it
			err = sys.OnThread(func() error { // another thread has the rights of root
				rep.Data, err = withLocks(f.dir, id.PID(req.GetPid()), n, rep.Data)
				return err
			})
		}
	}
	return err
}

// readLink is where a link leads.
func readLink(dir int, path string) ([]byte, error) {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(dir, path, buf)
	return buf[:max(n, 0)], err
}

// namesIn is the names in a directory of a proc(5).
func namesIn(proc *os.File, path string) ([]string, error) {
	d, err := openIn(int(proc.Fd()), path, unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	defer func() { _ = d.Close() }()
	return d.Readdirnames(-1)
}

func openIn(dir int, path string, flags int) (*os.File, error) {
	fd, err := unix.Openat(dir, path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NOFOLLOW|unix.O_NOCTTY|flags, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}

// nodeFiles is what /cluster/nodeN/proc has besides processes. Append only.
var nodeFiles = [...]string{
	"buddyinfo", "cgroups", "cmdline", "cpuinfo", "crypto", "devices", "diskstats", "filesystems",
	"interrupts", "iomem", "ioports", "loadavg", "locks", "meminfo", "misc", "modules", "partitions", "schedstat",
	"softirqs", "stat", "swaps", "timer_list", "uptime", "version", "vmstat", "zoneinfo",
}
