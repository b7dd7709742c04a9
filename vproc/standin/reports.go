package standin

import (
	"io"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// read takes the reports of stand-ins until Close.
func (m *Maker) read() {
	b := make([]byte, sys.ReportSize)
	for {
		if _, err := io.ReadFull(m.reports, b); err != nil {
			return
		}
		r := sys.DecodeReport(b)
		m.mu.Lock() // Create has it until the process is known
		_, placed := m.placed[r.PID]
		switch {
		case !r.Status.Exited() && !r.Status.Signaled():
		case placed && unix.Kill(int(r.PID), 0) == nil: // of an earlier one, for it is told when it was reaped
			placed = false
		default:
			delete(m.placed, r.PID)
			if s := m.all[r.PID]; s != nil && !alive(s.pidfd) {
				m.drop(s)
			}
		}
		m.mu.Unlock()
		if placed {
			m.c.Exited(proc.Exit{
				PID: r.PID, Status: r.Status,
				UserTime: r.Usage.Utime.Nano() / 1000, SystemTime: r.Usage.Stime.Nano() / 1000,
				MaxRSS: r.Usage.Maxrss,
			})
		}
	}
}
