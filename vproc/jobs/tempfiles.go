package jobs

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
)

// maxTempFiles is the number of files that ReadTempFiles looks at below the top level.
const maxTempFiles = 100_000

// TempFile is a file below a node-local directory for temporary files.
type TempFile struct {
	Path string
	UID  uint32
	Used time.Time // its last change, or the last read that its file system has recorded
}

// ReadTempFiles lists the trees of some directories. It omits other file systems, the entries of systemd and X11, and
// sockets, which a migration checks itself. Beyond maxTempFiles, one entry that counts as just used stands for the
// rest of each directory below the top level.
func ReadTempFiles(dirs ...string) ([]TempFile, error) { return readTempFiles(maxTempFiles, dirs) }

func readTempFiles(limit int, dirs []string) (files []TempFile, err error) {
	for _, top := range dirs {
		var root unix.Stat_t
		if err := unix.Stat(top, &root); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		// With the slash, it follows a link to the directory.
		err := filepath.WalkDir(top+"/", func(path string, e fs.DirEntry, err error) error {
			var st unix.Stat_t
			switch {
			case path == top+"/":
				return err
			case err != nil: // the directory has been listed, and was then removed
				return nil //nolint:nilerr
			case strings.HasPrefix(e.Name(), "systemd-private-"), strings.HasSuffix(e.Name(), "-unix"),
				unix.Lstat(path, &st) != nil, st.Mode&unix.S_IFMT == unix.S_IFSOCK, e.IsDir() && st.Dev != root.Dev:
				return skip(e)
			case len(files) >= limit && (e.IsDir() || filepath.Dir(path) != filepath.Clean(top)):
				files = append(files, TempFile{path, st.Uid, time.Now()})
				return fs.SkipDir
			}
			used := time.Unix(st.Ctim.Unix())
			if read := time.Unix(st.Atim.Unix()); e.Type().IsRegular() && read.After(used) {
				used = read
			}
			files = append(files, TempFile{path, st.Uid, used})
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}

// skip is the result of a fs.WalkDirFunc that omits one entry.
func skip(e fs.DirEntry) error {
	if e.IsDir() {
		return fs.SkipDir
	}
	return nil
}

// MarkTempFiles sets api.Job.TempFile. No descriptor shows that a process will open a file again, so a job is assumed
// to need each file of its users that has been used since it started on this node, or is in its working directory.
func MarkTempFiles(jobs []api.Job, all []Process, files []TempFile) {
	type place struct {
		uid uint32
		dir string
	}
	latest, inDir := map[uint32]TempFile{}, map[place]string{}
	for _, f := range files {
		if inDir[place{f.UID, filepath.Dir(f.Path)}] = f.Path; f.Used.After(latest[f.UID].Used) {
			latest[f.UID] = f
		}
	}
	needs := map[int32]string{}
	for _, p := range all {
		if f, ok := latest[p.UID]; ok && !f.Used.Before(p.Started) {
			needs[p.PID] = f.Path
		} else {
			needs[p.PID] = inDir[place{p.UID, p.Dir}]
		}
	}
	for i, job := range jobs {
		if at := slices.IndexFunc(job.PIDs, func(pid id.PID) bool { return needs[int32(pid)] != "" }); at >= 0 {
			jobs[i].TempFile = needs[int32(job.PIDs[at])]
		}
	}
}
