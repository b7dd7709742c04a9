package applet_test

import (
	"errors"

	"ssi/drain"
	"ssi/internal/api"
)

// handleDrains adds the methods of drains and rounds. An undrain overtakes every drain.
func (d *fakeDaemon) handleDrains() {
	handle(d, api.MethodSurvey, func(p api.SurveyParams) (any, error) {
		if d.status.Nodes[1].State = api.Shutdown; p.Drained {
			d.status.Nodes[1].State = api.Up
			return nil, errors.New("it still takes work")
		}
		return api.Survey{}, nil
	})
	handle(d, api.MethodRound, func(p api.RoundParams) (any, error) {
		if p.Action == "" {
			return d.round, nil
		}
		return drain.Change(d.round, p)
	})
}
