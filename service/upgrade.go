package service

import (
	"encoding/json"

	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/id"
)

// initFor is the node whose services are those of init. They stay on one that has only lent init, for its upgrade.
func initFor(view registry.View, members *member.View) id.Node {
	var turn api.UpgradeTurn
	if e, err := view.Get(api.KeyUpgrade); err == nil && json.Unmarshal(e.Value, &turn) == nil && turn.Init {
		if n := members.Get(turn.Node); n.State.Alive() && n.Incarnation == turn.Life {
			return turn.Node
		}
	}
	return members.Init
}
