package service

import (
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// placeAll runs the generator for services that are described as "PLACE SETTING…".
func placeAll(t *testing.T, services map[string]string) found {
	files := map[string]string{}
	for name, text := range services {
		place, settings, _ := strings.Cut(text, " ")
		files[lib+name+".service"] = "[X-SSI]\nPlace=" + place + "\n[Unit]\n" + strings.ReplaceAll(settings, " ", "\n")
	}
	f, _ := generate(t, false, files)
	return f
}

func TestTies(t *testing.T) {
	f := placeAll(t, map[string]string{
		"a": "any BindsTo=b.service", "b": "any Requisite=c.service", "c": "any Upholds=a.service",
		"d": "any OnFailure=%N-alarm.service", "d-alarm": "2",
		"fixed": "1 BindsTo=d.service", "web": "every Upholds=loose.service", "loose": "any Requires=a.service",
	})
	if want := map[string]string{"a": "c", "b": "c", "d": "d-alarm"}; !maps.Equal(f.Groups, want) {
		t.Errorf("%v, want %v", f.Groups, want)
	}
}

func TestStartOrder(t *testing.T) {
	for _, c := range []struct {
		name, db string
		triedOn  id.Node
		elapsed  time.Duration
		waits    bool
	}{
		{"starting", "2", 0, bootTime, true},
		{"tried", "2", 2, 0, false},
		{"moving", "2", 1, 0, true},
		{"stuck", "2", 0, jobTime, false},
		{"cycle", "2 After=app.service", 0, 0, false},
		{"node boots", "3", 0, 0, true},
		{"node has no services", "3", 0, bootTime, false},
		{"node is down", "4", 0, 0, false},
	} {
		f := placeAll(t, map[string]string{"app": "1", "db": c.db + " Before=app.service"})
		s, state := New(Config{Log: slog.New(slog.DiscardHandler)}), clone(api.ServiceState{Units: f.Units})
		noteStart(&state, "db", c.triedOn, "failed", c.triedOn != 0)
		var take []string
		for _, now := range []time.Time{time.Now(), time.Now().Add(c.elapsed)} {
			take = s.inOrder(&state, f, []string{"app"}, Around{Able: []id.Node{1, 2}}, []id.Node{3}, now)
		}
		if (len(take) == 0) != c.waits {
			t.Errorf("%s: takes %v", c.name, take)
		}
	}
}
