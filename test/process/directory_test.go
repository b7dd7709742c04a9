package process_test

import (
	"testing"

	"ssi/test/harness"
)

// TestDirectoryOption: -C follows symbolic links before "..", as chdir(2) does.
func TestDirectoryOption(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Expect(nil, `cd /srv; mkdir -p real/sub real/x x; ln -s real/sub link; cd link
for dir in ../x ./../x/ /srv/link/../x ../../link/../x; do
	onnode -C $dir 2 pwd; onnode --directory $dir 2 pwd; onnode -C $dir 1 pwd
done`, "^(/srv/real/x\n){12}$")
}
