package migrate

import (
	"errors"

	"ssi/vproc/image"
	"ssi/vproc/inject"
)

// resumeIPC restores the SEM_UNDO adjustments and message queue notifications that iod kept for a process.
func (eng *Engine) resumeIPC(p *inject.Process, notifications [][]byte) {
	if err := errors.Join(image.ResumeUndo(p), image.ResumeNotifications(p, notifications)); err != nil {
		eng.log.Warn("cannot restore SEM_UNDO adjustments or message queue notifications",
			"op", "migrate", "pid", p.PID, "err", err)
	}
}

// saveUndo passes the SEM_UNDO adjustments of a departing process to iod. A surrogate keeps those that cannot be
// passed. A guest or a member of a job leaves no surrogate, and is refused if it has such an adjustment.
func (m *source) saveUndo() (err error) {
	switch way := m.route.(type) {
	case *guestRoute:
		uid, gid := way.cmd.User()
		err = image.CheckUndo(m.p, uid, gid)
	case *jobRoute:
		err = image.CheckLastUndo(m.p)
	}
	if err != nil {
		return err
	}
	return image.LeaveUndo(m.p)
}
