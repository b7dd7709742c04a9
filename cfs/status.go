package cfs

import (
	"strings"

	"ssi/internal/api"
)

func (r *Root) tell(does string, wrong error, todo string) {
	s := api.PartInfo{Does: does}
	if wrong != nil {
		s.Wrong, s.Todo = strings.ReplaceAll(wrong.Error(), "\n", "; "), todo
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if s == r.status {
		return
	}
	r.status = s
	if wrong != nil {
		r.Log.Warn("the shared root", "op", "root", "err", s.Wrong)
	} else if does != "" {
		r.Log.Info("the shared root", "op", "root", "what", does)
	}
}
