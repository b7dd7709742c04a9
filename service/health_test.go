package service

import (
	"errors"
	"testing"
	"time"
)

func TestObserveUnit(t *testing.T) {
	for name, test := range map[string]struct {
		u                unitState
		counted, restart bool
	}{
		"crash":            {unitState{active: "failed", wanted: true}, true, true},
		"failed stop":      {unitState{active: "failed"}, false, false},
		"clean exit":       {unitState{active: "inactive", wanted: true}, false, false},
		"timer job":        {unitState{active: "failed", wanted: true, batch: true}, true, false},
		"systemd restarts": {unitState{sub: "auto-restart", result: "signal", wanted: true}, true, false},
		"Restart=always":   {unitState{sub: "auto-restart", result: "success", wanted: true}, false, false},
	} {
		var h health
		test.u.changed = 1
		if h.observeUnit(test.u); h.confirmed != nil {
			h.recorded(h.confirmed, time.Now())
		}
		h.observeUnit(test.u) // the same failure
		if h.confirmed != nil || (h.trouble() != "") != test.counted || h.restartDue(time.Now()) != test.restart {
			t.Errorf("%s: %+v", name, h)
		}
		if h.observeUnit(unitState{active: "active", wanted: true, activated: 2}); h.trouble() != "" || h.recovering() {
			t.Errorf("%s, after a start: %+v", name, h)
		}
	}
}

func TestObserveCheck(t *testing.T) {
	for _, test := range []struct {
		results     string
		young, want bool
	}{{"--+--", false, false}, {"---", false, true}, {"------", true, false}, {"-+---", true, true}} {
		var h health
		for _, result := range test.results {
			h.observeCheck(map[rune]error{'-': errors.New("refused")}[result],
				unitState{active: "active", activated: 1, young: test.young})
		}
		if (h.suspected != nil) != test.want {
			t.Errorf("%+v: suspected %v", test, h.suspected)
		}
	}
}

func TestCheckReportsWithoutRestart(t *testing.T) {
	for _, u := range []unitState{{young: true}, {stoppedPart: "db@main"}} {
		var h health
		u.active, u.activated = "active", 1
		for range checkAttempts {
			h.observeCheck(errors.New("refused"), u)
		}
		if h.trouble() == "" || h.suspected != nil {
			t.Errorf("%+v: %+v", u, h)
		}
		if h.observeCheck(nil, u); h.trouble() != "" {
			t.Errorf("%+v, after a passed check: %+v", u, h)
		}
	}
}

func TestSlowStartIsNoFailure(t *testing.T) {
	for state, want := range map[string]bool{"activating": false, "active": false, "inactive": true, "failed": true} {
		h := health{suspected: &failure{fatal: true, restart: true}}
		if h.observeUnit(unitState{active: state, wanted: true}); h.recovering() != want {
			t.Errorf("%s: %+v", state, h)
		}
	}
}
