package jobs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
)

// TempFile is an entry of a node-local directory for temporary files.
type TempFile struct {
	Path    string
	UID     uint32
	Changed time.Time
}

// ReadTempFiles lists the top level of some directories. It omits the entries of systemd and X11, and sockets, which a
// migration checks itself.
func ReadTempFiles(dirs ...string) (files []TempFile, err error) {
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, e := range entries {
			var st unix.Stat_t
			path := filepath.Join(dir, e.Name())
			if !strings.HasPrefix(e.Name(), "systemd-private-") && !strings.HasSuffix(e.Name(), "-unix") &&
				unix.Lstat(path, &st) == nil && st.Mode&unix.S_IFMT != unix.S_IFSOCK {
				files = append(files, TempFile{path, st.Uid, time.Unix(st.Ctim.Unix())})
			}
		}
	}
	return files, nil
}

// MarkTempFiles sets api.Job.TempFile. No descriptor shows that a process will open a file again, so a job is assumed
// to need each file of its users that has changed since it started on this node.
func MarkTempFiles(jobs []api.Job, all []Process, files []TempFile) {
	latest := map[uint32]TempFile{}
	for _, f := range files {
		if f.Changed.After(latest[f.UID].Changed) {
			latest[f.UID] = f
		}
	}
	needs := map[int32]string{}
	for _, p := range all {
		if f, ok := latest[p.UID]; ok && !f.Changed.Before(p.Started) {
			needs[p.PID] = f.Path
		}
	}
	for i, job := range jobs {
		if at := slices.IndexFunc(job.PIDs, func(pid id.PID) bool { return needs[int32(pid)] != "" }); at >= 0 {
			jobs[i].TempFile = needs[int32(job.PIDs[at])]
		}
	}
}
