package image

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/socket"
)

// A named file of /dev/shm moves with a job if the source stores it and only the job uses it (decision 0113). The
// image has it like an unlinked file. The target creates the copy in its /dev/shm, and iod gives that the name.

// ShmFiles are the named files of /dev/shm that move with a job. nil has none.
type ShmFiles struct {
	token    string
	files    map[sys.FileID]*api.JobShmFile // nil until iod is asked
	reserved bool                           // iod awaits a decision
}

// CarryShmFiles lets such files move with the members of a set. The caller must call End.
func (s *Set) CarryShmFiles() *ShmFiles {
	s.shm = &ShmFiles{token: rand.Text()}
	return s.shm
}

// shmFile returns what iod says about the file that a link of /proc leads to. name is the content of the link. The
// result is nil unless that is a named file of /dev/shm that this node stores.
func (s *Set) shmFile(link, name string) (*api.JobShmFile, error) {
	if s == nil || s.shm == nil || !strings.HasPrefix(name, shmDir) {
		return nil, nil
	}
	if s.shm.files == nil {
		p, files := api.ShmMove{Token: s.shm.token}, []api.JobShmFile{}
		for _, m := range s.members {
			p.PIDs = append(p.PIDs, int32(m.PID))
		}
		if err := askIOD(context.Background(), api.MethodReserveShm, p, &files); err != nil &&
			!errors.Is(err, errNoRole) {
			return nil, fmt.Errorf("reserve the files of /dev/shm: %w", err)
		}
		s.shm.files = map[sys.FileID]*api.JobShmFile{}
		for _, f := range files {
			s.shm.files[f.IDs[0]], s.shm.files[f.IDs[1]] = &f, &f
			s.shm.reserved = s.shm.reserved || f.Obstacle == ""
		}
	}
	var st unix.Stat_t
	if err := unix.Stat(link, &st); err != nil {
		return nil, err
	}
	return s.shm.files[sys.FileID{Device: st.Dev, Inode: st.Ino}], nil
}

// carriedShm returns a file if it moves with the set. shmFile must have been called.
func (s *Set) carriedShm(st *unix.Stat_t) *api.JobShmFile {
	if s == nil || s.shm == nil {
		return nil
	} else if f := s.shm.files[sys.FileID{Device: st.Dev, Inode: st.Ino}]; f != nil && f.Obstacle == "" {
		return f
	}
	return nil
}

// carriesArea reports whether the file of an area moves with the job. It fails if the file would have to.
func (s *Snapshot) carriesArea(a area) (bool, error) {
	f, err := s.set.shmFile(s.mappedFile(a), a.name)
	if f != nil && f.Obstacle != "" {
		return false, fmt.Errorf("this node stores the file, and %s; %w", f.Obstacle, socket.ErrBusy)
	}
	return f != nil, err
}

// markCarried makes an Inode that of a file that moves with the set.
func (s *Set) markCarried(in *Inode, f *api.JobShmFile) {
	in.Path, in.Device, in.Number = append([]byte(shmDir), f.Name...), f.IDs[0].Device, f.IDs[0].Inode
	in.Unlinked, in.ShmLabel = true, api.ShmCopyLabel(s.shm.token, f.Name)
}

// createShmCopy creates the copy of such a file.
func (r *Restorer) createShmCopy(in *Inode) (int, error) {
	dir, err := r.look([]byte(shmDir))
	if err != nil {
		return -1, err
	}
	fd, err := r.keep(unix.Openat(dir, ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600))
	if err != nil {
		return -1, err
	}
	return fd, unix.Fsetxattr(fd, api.ShmCopyAttribute, in.ShmLabel, 0)
}

// Token returns what EndShmMove needs, or "" if no files move.
func (f *ShmFiles) Token() string {
	if f == nil || !f.reserved {
		return ""
	}
	return f.token
}

// Seal must follow the restore and precede the commit. If it fails, the migration must be aborted.
func (f *ShmFiles) Seal(ctx context.Context, to id.Node) error {
	if f.Token() == "" {
		return nil
	}
	err := askIODOnce(ctx, api.MethodSealShm, api.ShmMove{Token: f.token, To: to}, nil)
	if errno.Is(err, errno.Stale) || errors.Is(err, api.ErrEnded) {
		return fmt.Errorf("a file of /dev/shm was used during the migration; %w", socket.ErrBusy)
	} else if err != nil {
		return fmt.Errorf("move the files of /dev/shm: %w", err)
	}
	return nil
}

// End reports whether the migration was committed. Only its first call has an effect.
func (f *ShmFiles) End(ctx context.Context, committed bool) {
	if token := f.Token(); token != "" {
		f.reserved = false
		EndShmMove(ctx, token, committed)
	}
}

// EndShmMove calls api.MethodEndShm until iod has answered, because users of the files wait for that.
func EndShmMove(ctx context.Context, token string, committed bool) {
	for range retry.Until(ctx, 10*time.Millisecond, time.Second) {
		err := askIODOnce(ctx, api.MethodEndShm, api.ShmMove{Token: token, Commit: committed}, nil)
		if err == nil || errors.Is(err, errNoRole) || errno.Is(err, errno.NotFound) {
			return
		}
	}
}
