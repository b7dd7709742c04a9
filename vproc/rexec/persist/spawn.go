package persist

import (
	"os"

	"ssi/internal/sys"
)

// BeginSpawn stores the connection on which the command's process is about to be requested, and takes ownership of it.
// It returns the Mmsg with which the end of that request must be sent.
func (j *Journal) BeginSpawn(conn *os.File) *sys.Mmsg {
	j.head.request.Len = 0
	j.setSpawn(conn, nil)
	return &j.head.request
}

// SpawnRequested reports whether that request was sent completely.
func (j *Journal) SpawnRequested() bool { return j.head.request.Len > 0 }

// EndSpawn replaces the connection with the new process. j may be nil.
func (j *Journal) EndSpawn(pid int32, pidfd *os.File) {
	j.Update(func(s *State) { s.SpawnedPID = pid })
	j.setSpawn(nil, pidfd)
}

func (j *Journal) setSpawn(conn, pidfd *os.File) {
	j.locked(func() {
		_ = j.files[Spawn].Close() // if there is one
		j.files[Spawn], j.files[Pidfd] = conn, pidfd
		j.storeAgain()
	})
}
