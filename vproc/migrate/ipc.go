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

// saveUndo passes the SEM_UNDO adjustments of a departing process to iod. At home the surrogate keeps those that
// cannot be passed; elsewhere nothing would.
func (m *source) saveUndo() error {
	if way, guest := m.route.(*guestRoute); guest {
		uid, gid := way.cmd.User()
		if err := image.CheckUndo(m.p, uid, gid); err != nil {
			return err
		}
	}
	return image.LeaveUndo(m.p)
}
