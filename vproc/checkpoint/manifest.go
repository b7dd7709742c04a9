package checkpoint

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"ssi/internal/id"
	"ssi/vproc/image"
)

// maxManifest is the size of the largest Manifest in bytes.
const maxManifest = 16 << 20

// Manifest starts the content of a sealed image, as its size (4 bytes, big-endian) and JSON. The images of the
// processes follow, parents first.
type Manifest struct {
	Node      id.Node // where the job was saved
	Main      int32   // the process that the user has named
	Processes int     // the number of images
	// IDs are those that the job keeps: of its threads and zombies, and of its groups and sessions. It does not keep a
	// group or session that is negative in image.Process.Job.
	IDs []id.PID
}

// Describe returns the Manifest for the processes of a job, without Node.
func Describe(main int32, members ...*image.Process) *Manifest {
	m := &Manifest{Main: main, Processes: len(members)}
	for _, p := range members {
		for _, t := range p.Threads {
			m.IDs = append(m.IDs, id.PID(t.Tid))
		}
	}
	for _, c := range members[0].Job {
		m.IDs = append(m.IDs, id.PID(c.Pid), id.PID(c.Group), id.PID(c.Session))
	}
	slices.Sort(m.IDs)
	m.IDs = slices.DeleteFunc(slices.Compact(m.IDs), func(pid id.PID) bool { return pid < 0 })
	return m
}

// Write writes the manifest.
func (m *Manifest) Write(to io.Writer) error {
	text, err := json.Marshal(m)
	if err == nil {
		_, err = to.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	}
	return err
}

// ReadManifest reads a manifest from the result of Unseal.
func ReadManifest(from io.Reader) (*Manifest, error) {
	var size uint32
	if err := binary.Read(from, binary.BigEndian, &size); err != nil {
		return nil, err
	} else if size > maxManifest {
		return nil, fmt.Errorf("%w: its manifest is too long", image.ErrDamaged)
	}
	text, m := make([]byte, size), &Manifest{}
	if _, err := io.ReadFull(from, text); err != nil {
		return nil, err
	} else if json.Unmarshal(text, m) != nil || m.Processes < 1 {
		return nil, fmt.Errorf("%w: invalid manifest", image.ErrDamaged)
	}
	return m, nil
}
