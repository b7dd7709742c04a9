package migrate

import (
	"encoding/json"
	"errors"
	"os"

	"ssi/internal/keeper"
	"ssi/vproc/image"
)

// claimsName is the name under which PID 1 keeps each fifoClaims.
const claimsName = "migration-fifos"

// fifoClaims lists the FIFOs of an arriving process. Their users on other nodes wait until this node has claimed them,
// which it can only do after the source has closed them. It is stored as JSON.
type fifoClaims struct {
	PID   int32
	Fifos []image.FifoEnd

	record *keeper.Record
}

// storeClaims returns the claims of a process, or nil if it has none. It must precede the commit.
func (eng *Engine) storeClaims(dump *image.Process) *fifoClaims {
	c := &fifoClaims{PID: int32(dump.PID()), Fifos: dump.UnclaimedFifos()}
	if len(c.Fifos) == 0 {
		return nil
	}
	c.record = eng.claimShelf.NewRecord()
	eng.store(c.record, c)
	return c
}

// recoverClaims loads the claims that the previous rexecd had not completed.
func (eng *Engine) recoverClaims(keep *keeper.Client) (err error) {
	var lost error
	eng.claimShelf, err = keep.Records(claimsName, func(r *keeper.Record, data []byte, _ []*os.File) {
		c := &fifoClaims{record: r}
		lost, eng.claims = errors.Join(lost, json.Unmarshal(data, c)), append(eng.claims, c)
	})
	return errors.Join(err, lost)
}

// claim completes the claims of a process that runs here. It does nothing if c is nil or the process has gone.
func (eng *Engine) claim(c *fifoClaims) {
	if c == nil {
		return
	}
	err := image.ClaimFifos(eng.ctx, int(c.PID), c.Fifos)
	if eng.ctx.Err() != nil { // the next rexecd continues
		return
	} else if err != nil {
		eng.log.Warn("other nodes cannot use a FIFO of a migrated job until it opens that again",
			"op", "migrate", "pid", c.PID, "err", err)
	}
	c.drop()
}

// claimLater is claim for a process whose migration may not have finished.
func (eng *Engine) claimLater(c *fifoClaims, migration *interrupted) {
	if migration != nil {
		select {
		case <-migration.finished:
		case <-eng.ctx.Done():
		}
	}
	eng.claim(c)
}

// drop discards the claims. c may be nil.
func (c *fifoClaims) drop() {
	if c != nil {
		c.record.Drop()
	}
}
