package standin

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A placeholder loses its template if that cannot be filled, by Unload, and when the next daemon adopts it.
func TestTemplateIsDropped(t *testing.T) {
	k := start(t)
	place := home(40010, 40010)
	k.create(shell(place, "read line"))
	for name, c := range map[string]struct {
		fill error
		drop func(*Template)
	}{
		"failed":   {unix.ENOMEM, func(*Template) {}},
		"unloaded": {nil, k.m.Unload},
		"adopted":  {nil, func(*Template) { k.m.Adopt([]Survivor{{Place: place}}) }},
	} {
		const start, size = 1 << 45, 1 << 20
		template := &Template{Start: start, Size: size,
			Calls: []sys.Call{{Nr: unix.SYS_MPROTECT, Args: [6]uint64{start + size/4, size / 2, unix.PROT_WRITE}}},
			Fill: func(pid int) error {
				if got := templateOf(int32(pid)); got == nil || got.Start != start || got.Size != size {
					t.Errorf("%s: the placeholder has %+v", name, got)
				}
				return c.fill
			}}
		k.m.mu.Lock()
		k.m.load(k.m.all[place.Parent], template)
		k.m.mu.Unlock()
		if c.drop(template); templateOf(place.Parent) != nil || !k.m.StandIn(place.Parent) {
			t.Errorf("%s: the placeholder has ended or still has the template", name)
		}
	}
}
