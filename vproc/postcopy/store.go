package postcopy

import "ssi/internal/sys"

// The names of the shelves that PID 1 keeps, and their sets of files.
const (
	// A space is a record, a userfaultfd and, unless its state is unknown, a journal. A loan is a label, the holder's
	// userfaultfd and the memory. Release e6d5524d reads the first two files of each set and kills the process of the
	// userfaultfd, so a rollback neither exposes zeros nor leaks a loan.
	spacesShelf = "pulls"
	// A pull is a record and the socket of its rescuer. It outlasts the spaces, until the source has been told.
	pullsShelf = "pull records"
)

// store stores the pull, with a rescuer. A child runs as soon as its fork event is read, and would get zeros if
// its userfaultfd were closed with this daemon before keep.
func (p *Pull) store() (err error) {
	if p.rescuer == nil {
		p.rescuer, err = sys.StartRescuer(p.record.file, childAt)
	}
	if err == nil {
		p.box, err = p.s.records.Put(p.record.file, p.rescuer.Socket)
	}
	return err
}

// unstore undoes store, even if that failed or was not called.
func (p *Pull) unstore() {
	if p.box != nil {
		p.box.Drop()
	}
	if p.rescuer != nil {
		p.rescuer.Close()
	}
}

// keep stores a space for the next daemon.
func (p *Pull) keep(s *space) (err error) {
	if !s.unknown {
		if s.journal, err = newJournal(s, p.unrecoverable); err == nil {
			s.box, err = p.s.shelf.Put(p.record.file, s.file, s.journal.file)
			return err
		}
		p.unrecoverable(err)
	}
	s.box, err = p.s.shelf.Put(p.record.file, s.file)
	return err
}

// addEvent adds an event that has been applied to the journal of its space, and replaces a full journal.
func (p *Pull) addEvent(s *space, m sys.UserfaultMessage) {
	if s.journal.add(eventEntry(m)); !s.journal.full() || s.box == nil {
		return
	}
	next, err := newJournal(s, p.unrecoverable)
	if err == nil {
		err = s.box.Replace(p.record.file, s.file, next.file)
	}
	if err != nil {
		p.unrecoverable(err)
		next.close()
		next = nil
	}
	s.journal.close()
	s.journal = next
}

// unrecoverable notes that the stored state is incomplete. The transfer continues for as long as this daemon runs.
func (p *Pull) unrecoverable(err error) {
	if !p.record.has(flagLost) {
		p.record.set(flagLost)
		p.s.c.Log.Warn("post-copy will not survive a restart of rexecd", "op", "migrate", "pid", p.PID, "err", err)
	}
}
