package applet_test

import (
	"ssi/internal/api"
	"ssi/internal/id"
)

func (d *fakeDaemon) handleDevices() {
	handle(d, api.MethodDevices, func(p api.DevicesParams) (any, error) {
		if p.Node == 3 {
			return api.DeviceList{Devices: []api.Device{}, Errors: []string{"the devices of node 3: no answer within 10s"}}, nil
		}
		return api.DeviceList{Devices: []api.Device{
			{Node: 1, Name: "null", Class: "local", Major: 1, Minor: 3},
			{Node: 1, Name: "tty1", Class: "terminal", Major: 4, Minor: 1},
			{Node: 2, Name: "dri/card0", Class: "mapped", Refused: "it needs mmap or DMA"},
			{Node: 2, Name: "loop0", Class: "disk"},
			{Node: 2, Name: "sdb1", Class: "disk", Size: 3 << 29, UsedBy: []id.Node{1, 3},
				Links: []string{"disk/by-id/usb-X-part1", "disk/by-label/photos"}},
			{Node: 2, Name: "ttyS0", Class: "terminal", Major: 4, Minor: 64},
		}}, nil
	})
}
