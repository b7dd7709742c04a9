package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// TestCheckpointOverOwnFile: an image must not replace a file that its restart needs.
func TestCheckpointOverOwnFile(t *testing.T) {
	t.Parallel()
	harness.Start(t, 1).Expect(nil, harness.DialogPrelude+`cd $(mktemp -d); echo data >open; cp /bin/cat program
run sh -c 'exec 5<open ./program'; ask a
for how in "" --job; do for to in open program; do ssi checkpoint -k $how $P $to 2>&1; done; done
ask b; end; cat open; cmp /bin/cat program; ls -A`,
		`^a\n(checkpoint: .*would replace a file that it has open or mapped.*\n){4}b\nstatus 0\ndata\nopen\nprogram\n$`)
}
