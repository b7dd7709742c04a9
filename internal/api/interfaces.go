package api

import (
	"cmp"
	"encoding"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// method is one method for the description of its interface. Those that stream send any
// number of replies.
type method struct {
	name   string
	params any
	reply  any
}

// methods are all of the node daemon.
func methods() []method {
	return []method{
		{MethodClusterStatus, StatusParams{}, ClusterStatus{}},
		{MethodClusterHistory, HistoryParams{}, HistoryReply{}}, {MethodClusterWatch, WatchParams{}, ClusterEvent{}},
		{MethodClusterSetState, SetStateParams{}, SetStateReply{}}, {MethodClusterShutdown, ShutdownParams{},
			ShutdownReply{}}, {MethodClusterToken, TokenParams{}, TokenReply{}},
		{MethodClusterRevoke, RevokeParams{}, RevokeReply{}}, {MethodClusterForce, ForceParams{}, ForceReply{}},
		{MethodClusterRejoin, RejoinParams{}, RejoinReply{}}, {MethodClusterRotateCA, struct{}{}, RotateCAReply{}},
		{ExecRun, ExecRequest{}, ExecReply{}}, {ExecResume, ExecResumption{}, struct{}{}},
		{ExecRevoke, ExecRevocation{}, struct{}{}}, {ExecNode, ExecNodeName{}, ExecNodeReply{}},
		{MethodMachineList, MachineListParams{}, MachineListReply{}},
		{MethodMachineAdd, MachineAddParams{}, MachineAddReply{}}, {MethodMachineNext, MachineNextParams{},
			MachineNext{}}, {MethodMachineChange, MachineChangeParams{}, MachineReply{}},
		{MethodMachineRemove, MachineRemoveParams{}, MachineRemoveReply{}},
		{MethodMachineApprove, MachineApproveParams{}, MachineReply{}},
		{MethodMachineDeny, MachineDenyParams{}, MachineReply{}}, {ProcessList, ListProcesses{}, ProcessBatch{}},
		{ProcessSignal, SignalProcesses{}, ProcessResults{}}, {ProcessRenice, ReniceProcesses{}, ProcessResults{}},
		{ProcessMigrate, MigrateProcess{}, Migrated{}}, {ProcessWhere, WhereProcess{}, ProcessPlace{}},
		{ProcessCheckpoint, CheckpointJob{}, struct{}{}}, {ProcessRestart, RestartJob{}, struct{}{}},
		{ProcessLoads, ListLoads{}, Loads{}}, {MethodRegistryGet, RegistryGetParams{}, RegistryGetReply{}},
		{MethodRegistryList, RegistryListParams{}, RegistryListReply{}}, {MethodRegistryPut, RegistryPutParams{},
			RegistryWriteReply{}}, {MethodRegistryCAS, RegistryCASParams{}, RegistryWriteReply{}},
		{MethodRegistryDelete, RegistryDeleteParams{}, RegistryDeleteReply{}},
		{MethodRegistryWatch, RegistryWatchParams{}, RegistryEvent{}},
		{MethodRegistryGrant, LeaseGrantParams{}, LeaseReply{}}, {MethodRegistryRenew, LeaseParams{}, LeaseReply{}},
		{MethodRegistryRevoke, LeaseParams{}, LeaseReply{}}, {MethodServiceMove, ServiceMoveParams{}, struct{}{}},
		{MethodServiceRequest, ServiceRequestParams{}, struct{}{}},
		{MethodPortAdd, PortAddParams{}, struct{}{}}, {MethodPortRemove, PortRemoveParams{}, struct{}{}},
		{MethodPortList, PortListParams{}, PortList{}},
		{MethodCFSStatus, struct{}{}, CFSStatus{}}, {MethodCFSWho, CFSWhoParams{}, CFSUsers{}},
		{MethodCFSMove, CFSMoveParams{}, struct{}{}},
		{MethodSnapshot, SnapshotParams{}, Snapshot{}},
		{MethodConfigCheck, ConfigParams{}, ConfigStatus{}}, {MethodConfigReload, ConfigParams{}, struct{}{}},
		{MethodKernelStatus, KernelParams{}, KernelStatus{}},
		{MethodUpgradeStatus, UpgradeParams{}, UpgradeStatus{}}, {MethodUpgradeStage, UpgradeParams{}, struct{}{}},
		{MethodUpgradeSwitch, UpgradeParams{}, struct{}{}},
		{MethodFacts, struct{}{}, Facts{}}, {MethodSupport, SupportParams{}, SupportFiles{}},
		{MethodWebStatus, struct{}{}, WebStatus{}}, {MethodWebSwitch, WebSwitchParams{}, WebStatus{}},
		{MethodWebLogin, WebLoginParams{}, WebLink{}}, {MethodWebLogout, struct{}{}, struct{}{}},
		{MethodWebToken, WebTokenParams{}, WebToken{}},
		{ProcessShell, struct{}{}, struct{}{}},
	}
}

// cutMethod takes INTERFACE.METHOD apart.
func cutMethod(name string) (iface, method string) {
	i := strings.LastIndexByte(name, '.')
	return name[:max(i, 0)], name[i+1:]
}

// describe writes the interface definition of an interface (varlink.org,
// "Interface Definition"); it is empty if there is none of the name.
func describe(iface string) string {
	if iface == serviceInterface {
		return serviceDescription
	}
	var b strings.Builder
	for _, m := range methods() {
		in, name := cutMethod(m.name)
		if in != iface {
			continue
		}
		if b.Len() == 0 {
			b.WriteString("interface " + iface + "\n")
		}
		b.WriteString("\nmethod " + name + typeText(reflect.TypeOf(m.params)) + " -> " +
			typeText(reflect.TypeOf(m.reply)) + "\n")
	}
	return b.String()
}

// typeText is a type as encoding/json writes it, in the words of varlink.
func typeText(t reflect.Type) string {
	if t.Kind() == reflect.Pointer {
		return "?" + typeText(t.Elem())
	}
	// These are times, addresses, and numbers with names.
	if t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) || t.Implements(reflect.TypeFor[json.Marshaler]()) {
		return "string"
	}
	switch t.Kind() {
	case reflect.Struct:
		return "(" + strings.Join(fieldTexts(t), ", ") + ")"
	case reflect.Slice, reflect.Array:
		if t.Elem().Kind() == reflect.Uint8 { // base64
			return "string"
		}
		return "[]" + typeText(t.Elem())
	case reflect.Map:
		return "[string]" + typeText(t.Elem())
	case reflect.Bool:
		return "bool"
	case reflect.String:
		return "string"
	case reflect.Float32, reflect.Float64:
		return "float"
	case reflect.Interface:
		return "object"
	}
	return "int"
}

func fieldTexts(t reflect.Type) []string {
	var fields []string
	for f := range t.Fields() {
		tag := strings.Split(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && tag[0] == "":
			fields = append(fields, fieldTexts(f.Type)...)
			continue
		case !f.IsExported() || tag[0] == "-":
			continue
		}
		text := typeText(f.Type)
		if slices.Contains(tag, "string") {
			text = "string"
		}
		if (slices.Contains(tag, "omitempty") || slices.Contains(tag, "omitzero")) && text[0] != '?' {
			text = "?" + text
		}
		fields = append(fields, cmp.Or(tag[0], f.Name)+": "+text)
	}
	return fields
}
