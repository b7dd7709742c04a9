package sysv

import (
	"testing"

	"ssi/internal/testkit"
)

func TestDeputyShares(t *testing.T) {
	var all deputies
	testkit.CheckShares(t, func(uid uint32) func() {
		all.idle = []*deputy{{work: make(chan func())}} // so that no thread is started
		d, err := all.take(uid)
		if err != nil {
			return nil
		}
		return func() { all.give(d) }
	})
}
