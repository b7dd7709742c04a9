package api

import (
	"context"
	"slices"
)

// The interface that every varlink service has.
const (
	serviceInterface   = "org.varlink.service"
	serviceDescription = `interface org.varlink.service

method GetInfo() -> (vendor: string, product: string, version: string, url: string, interfaces: []string)
method GetInterfaceDescription(interface: string) -> (description: string)

error InterfaceNotFound (interface: string)
error MethodNotFound (method: string)
error MethodNotImplemented (method: string)
error InvalidParameter (parameter: string)
error PermissionDenied ()
error ExpectedMore ()
`
)

// The errors that varlink has a name for.
const (
	errorInterface = serviceInterface + ".InterfaceNotFound"
	errorMethod    = serviceInterface + ".MethodNotFound"
	errorParameter = serviceInterface + ".InvalidParameter"
	errorMore      = serviceInterface + ".ExpectedMore"
)

// standard is an error that travels under a name of varlink. Its other fields are ours as
// well, so that every caller reads why.
type standard struct {
	name string
	key  string // of the field that varlink wants; "" if none
	what string // its value
	error
}

func (e *standard) Unwrap() error { return e.error }

// handleService adds the methods that tell what there is.
func (s *Server) handleService() {
	s.Handle(serviceInterface+".GetInfo", func(_ context.Context, c *Call) error {
		return c.Reply(map[string]any{"vendor": "ssi", "product": "ssi", "version": s.Version, "url": "",
			"interfaces": s.interfaces()})
	})
	s.Handle(serviceInterface+".GetInterfaceDescription", func(_ context.Context, c *Call) error {
		var p struct {
			Interface string `json:"interface"`
		}
		if err := c.Params(&p); err != nil {
			return err
		}
		if !slices.Contains(s.interfaces(), p.Interface) {
			return noInterface(p.Interface)
		}
		return c.Reply(map[string]string{"description": describe(p.Interface)})
	})
}

// interfaces are those with a method here.
func (s *Server) interfaces() []string {
	var list []string
	for name := range s.handlers {
		if iface, _ := cutMethod(name); !slices.Contains(list, iface) {
			list = append(list, iface)
		}
	}
	slices.Sort(list)
	return list
}
