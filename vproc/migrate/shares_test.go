package migrate

import (
	"sync"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/vproc/place"
)

func TestMigrationShares(t *testing.T) {
	co, pid := NewCoordinator(t.Context(), CoordinatorConfig{Places: place.New(1), Lock: new(sync.Mutex)}), id.PID(0)
	testkit.CheckShares(t, func(uid uint32) func() {
		pid++
		g := group{new(source)}
		if g[0].PID, g[0].By.UID = pid, uid; co.begin(g) != nil {
			return nil
		}
		return func() { co.end(g) }
	})
}
