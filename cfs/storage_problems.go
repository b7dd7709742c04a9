package cfs

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"ssi/internal/api"
)

// tellStorage notes what one of them has found wrong; nil: nothing any more.
func (r *Root) tellStorage(who string, err error, todo string) {
	var s api.PartInfo
	if err != nil {
		s = api.PartInfo{Wrong: strings.ReplaceAll(err.Error(), "\n", "; "), Todo: todo}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if s == r.storing.wrong[who] {
		return
	} else if err != nil && !strings.HasSuffix(s.Wrong, "%") { // progress is not for the log
		r.Log.Warn("CFS", "op", "storage", "err", s.Wrong)
	}
	if r.storing.wrong == nil {
		r.storing.wrong = map[string]api.PartInfo{}
	}
	r.storing.wrong[who], r.moveStatus = s, api.PartInfo{}
	for _, who := range slices.Sorted(maps.Keys(r.storing.wrong)) {
		s := r.storing.wrong[who]
		r.moveStatus.Wrong = strings.Trim(r.moveStatus.Wrong+"; "+s.Wrong, "; ")
		r.moveStatus.Todo = cmp.Or(r.moveStatus.Todo, s.Todo)
	}
}
