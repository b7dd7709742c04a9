package service

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/id"
)

// unitStatus is one unit in the answer to ListUnits and its variants; see org.freedesktop.systemd1(5).
type unitStatus struct {
	Name, Description, Load, Active, Sub, Followed string
	Path                                           godbus.ObjectPath
	Job                                            uint32
	JobType                                        string
	JobPath                                        godbus.ObjectPath
}

// mark is the end of the description of a unit that runs on another node.
const mark = " (node "

// Elsewhere reports whether systemctl(1) has shown a unit for another node, by its description.
func Elsewhere(description string) bool {
	_, n, ok := strings.Cut(description, mark)
	return ok && strings.Trim(n, "0123456789") == ")"
}

// listsUnits reports whether a message asks for many units at once.
func listsUnits(m *godbus.Message) bool {
	member, _ := m.Headers[godbus.FieldMember].Value().(string)
	return slices.Contains([]string{"ListUnits", "ListUnitsFiltered", "ListUnitsByPatterns", "ListUnitsByNames"},
		member)
}

// list is what several nodes answer to one such question.
type list struct {
	routes  routes
	left    int                         // nodes that have not answered
	answers map[id.Node]*godbus.Message // 0: this one; no answer of one that could not be asked
	raw     []byte                      // that of this one, as it came
}

// askAll has the systemds of all nodes where services of this one run answer a question, too.
func (c *client) askAll(m *godbus.Message, raw []byte, r routes) error {
	l := &list{routes: r, left: 1, answers: map[id.Node]*godbus.Message{}}
	ways := map[id.Node]*far{}
	for _, n := range r.nodes() {
		if f, err := c.reach(n); err == nil {
			ways[n] = f
			l.left++
		}
	}
	c.mu.Lock()
	c.lists[m.Serial()] = l
	c.mu.Unlock()
	for n, f := range ways {
		f.asked(m)
		if _, err := f.Write(raw); (err != nil || f.ended.Load()) && f.answered(m.Serial()) {
			if err := c.answer(n, m.Serial(), nil, nil); err != nil {
				return err
			}
		}
	}
	_, err := c.here.Write(raw)
	return err
}

// gathers reports whether an answer may be one of several.
func (c *client) gathers() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.lists) > 0
}

// answer gives the client an answer of a node to the call with a serial, or keeps it until all have answered, if
// several were asked. Without m there is none.
func (c *client) answer(n id.Node, serial uint32, m *godbus.Message, raw []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.lists[serial]
	if l == nil {
		_, err := c.conn.Write(raw)
		return err
	}
	l.left--
	if m != nil {
		l.answers[n] = m
	}
	if n == 0 {
		l.raw = raw
	}
	if l.left > 0 {
		return nil
	}
	delete(c.lists, serial)
	_, err := c.conn.Write(l.merged(serial))
	return err
}

// merged is one answer: each unit as the node says on which it runs.
func (l *list) merged(serial uint32) []byte {
	var all []unitStatus
	for n, m := range l.answers {
		var units []unitStatus
		if m.Type != godbus.TypeMethodReply || godbus.Store(m.Body, &units) != nil {
			if n == 0 {
				return l.raw // an error, most likely
			}
			continue
		}
		for _, u := range units {
			runs := l.routes.node(u.Name)
			if l.answers[runs] == nil {
				runs = 0
			}
			if runs != n {
				continue
			}
			if n != 0 {
				u.Description += mark + n.String() + ")"
			}
			all = append(all, u)
		}
	}
	if all == nil {
		all = []unitStatus{}
	}
	reply := godbus.Message{Type: godbus.TypeMethodReply, Flags: godbus.FlagNoReplyExpected, Body: []any{all},
		Headers: map[godbus.HeaderField]godbus.Variant{
			godbus.FieldReplySerial: godbus.MakeVariant(serial),
			godbus.FieldSignature:   godbus.MakeVariant(godbus.SignatureOf(all)),
		}}
	b, err := encode(&reply)
	if err != nil {
		return l.raw
	}
	return b
}

// encode is a message of the Relay itself.
func encode(m *godbus.Message) ([]byte, error) {
	var b bytes.Buffer
	if err := m.EncodeTo(&b, binary.LittleEndian); err != nil {
		return nil, err
	}
	binary.LittleEndian.PutUint32(b.Bytes()[8:], 1) // a serial may be any number but 0
	return b.Bytes(), nil
}
