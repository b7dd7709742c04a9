package service

import (
	"slices"
	"testing"
)

// What the target of this machine wants starts, and what that wants; what a target wants that is not reached does not.
func TestWantedUnits(t *testing.T) {
	units := []string{"pg@main.service", "pg.service", "kexec.service", "cron.service", "static.service"}
	by := map[string][]string{
		"pg@main.service": {"pg.service"}, "pg.service": {"multi-user.target"}, "cron.service": {"graphical.target", "multi-user.target"},
		"kexec.service": {"kexec.target"},
	}
	got := wanted(units, by, map[string]bool{"multi-user.target": true})
	if want := []string{"pg.service", "cron.service", "pg@main.service"}; !slices.Equal(got, want) {
		t.Errorf("%v start, not %v", got, want)
	}
	if got := wanted(units, by, nil); got != nil {
		t.Errorf("without a target %v start", got)
	}
}
