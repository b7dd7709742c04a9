package image

import (
	"cmp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// table is the descriptors of a process, as /proc has them. Its directories are looked up once for all.
type table struct {
	pid, links, infos int
	room              []byte
}

// tableOf opens one. The caller closes it, whatever the error is.
func tableOf(pid int) (*table, error) {
	const flags = unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC
	links, err1 := unix.Open(pathOf(pid, "fd"), flags, 0)
	infos, err2 := unix.Open(pathOf(pid, "fdinfo"), flags, 0)
	return &table{pid, links, infos, make([]byte, unix.PathMax)}, cmp.Or(err1, err2)
}

func (t *table) close() { _, _ = unix.Close(t.links), unix.Close(t.infos) }

// lookAt is what it tells of a descriptor.
func (t *table) lookAt(fd int) (*openFile, error) {
	name := strconv.Itoa(fd)
	info, err := t.info(name)
	n, failed := unix.Readlinkat(t.links, name, t.room)
	f := &openFile{holder: holder{t.pid, fd}, link: string(t.room[:max(n, 0)]), info: info,
		inode: number(info, "ino", 10)}
	flags := uint32(number(info, "flags", 8))
	f.File = &File{Descriptors: map[int32]bool{int32(fd): flags&unix.O_CLOEXEC != 0}, Flags: flags &^ unix.O_CLOEXEC,
		Offset: int64(number(info, "pos", 10))}
	return f, cmp.Or(err, failed)
}

// askCloseOnExec corrects File.Descriptors. /proc cannot tell FD_CLOEXEC from an O_CLOEXEC in the status flags of the
// file (seq_show in fs/proc/fd.c), which TIOCGPTPEER and mq_open(2) leave there.
func (s *Snapshot) askCloseOnExec(b *inject.Batch) answer {
	var answers []func()
	for _, f := range s.open {
		if f.Passed || f.Kind != kindQueue && f.Kind != kindCommon && !strings.HasPrefix(f.link, "/dev/pts/") {
			continue
		}
		for fd, closes := range f.Descriptors {
			if closes {
				flags := b.Call("F_GETFD", unix.SYS_FCNTL, fd, unix.F_GETFD)
				answers = append(answers, func() { f.Descriptors[fd] = flags.Value&unix.FD_CLOEXEC != 0 })
			}
		}
	}
	return func() error {
		for _, record := range answers {
			record()
		}
		return nil
	}
}

// info is proc_pid_fdinfo(5), after a newline.
func (t *table) info(name string) ([]byte, error) {
	fd, err := unix.Openat(t.infos, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	for info := []byte{'\n'}; ; {
		n, err := sys.Read(fd, t.room)
		if info = append(info, t.room[:max(n, 0)]...); n < len(t.room) { // the kernel makes all of it at once
			return info, err
		}
	}
}
