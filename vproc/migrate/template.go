package migrate

import (
	"time"

	"ssi/internal/api"
	"ssi/internal/usock"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
)

// A template (package image) is sent while the group is frozen, and the target then copies it once more. These limits
// keep both steps within the timeouts of the streams. Each member gets its own copy of any further pages.
const (
	maxTemplateTime = 10 * time.Second
	maxTemplateSize = 4 << 30
)

// findSharing looks for the pages that the members of a dumped group share. Those that return home are restored in
// their surrogates, which cannot inherit anything.
func (g group) findSharing() {
	var members group
	var snapshots []*image.Snapshot
	for _, m := range g {
		m.sharing, m.templateSize = nil, 0 // from an earlier attempt
		if !m.goesHome() && !m.DryRun && m.Memory != api.MemoryPost {
			members, snapshots = append(members, m), append(snapshots, m.snapshot)
		}
	}
	if len(members) < 2 {
		return
	}
	sharing := image.FindSharing(snapshots, min(maxTemplateSize, g[0].rates.within(g[0].To, maxTemplateTime)))
	for _, m := range members {
		m.sharing = sharing
	}
}

// sendTemplate answers frameNeedTemplate.
func (m *source) sendTemplate() (err error) {
	m.templateSize, err = m.sharing.Write(m.stream)
	return err
}

// receiveTemplate asks for the template that a process offers, unless its task already exists. release must be called
// when the process runs or never will.
func (t *target) receiveTemplate(dump *image.Process) (release func(), err error) {
	host := t.engine.c.Host
	if len(dump.Template.GetAreas()) == 0 ||
		!t.request.InNewTree() && (t.atHome || host.IsIntermediate(t.pid) || host.IsPlaceholder(t.pid)) {
		return func() {}, nil
	}
	_, _ = t.stream.Write(protocol.Frame(frameNeedTemplate)) // the next read reports any error
	spooled, err := image.ReadTemplate(t.stream, dump.Template)
	if err != nil {
		return nil, err
	}
	if find := t.engine.c.Context; find != nil && len(spooled.Inodes) > 0 {
		if ns, root, err := find(t.engine.ctx, 0); err == nil { // otherwise the members get copies
			spooled.OpenFiles(root)
			usock.CloseAll([]int{ns, root})
		}
	}
	unload := t.cmd.UseTemplate(spooled)
	return func() { unload(); spooled.Close() }, nil
}
