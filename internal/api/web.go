package api

import "time"

// Methods of the web view.
const (
	MethodWebStatus = "ssi.web.Status" // nothing → WebStatus
	MethodWebSwitch = "ssi.web.Switch" // WebSwitchParams → WebStatus; root
	MethodWebLogin  = "ssi.web.Login"  // WebLoginParams → WebLink
	MethodWebLogout = "ssi.web.Logout" // nothing → nothing: all sessions end; root
	MethodWebToken  = "ssi.web.Token"  // WebTokenParams → WebToken; root
)

// KeyWeb is the key of the registry that has the last WebSwitchParams, as JSON.
const KeyWeb = "/sys/web"

// WebSwitchParams is for all nodes whose ssi.toml does not say where they listen.
type WebSwitchParams struct {
	Listen string   `json:"listen"` // [IP]:PORT; "" is off
	Names  []string `json:"names,omitempty"`
}

// WebStatus is the web view of one node.
type WebStatus struct {
	URL   string `json:"url,omitempty"`   // none: it is not served
	Error string `json:"error,omitempty"` // what is not as configured
	CA    string `json:"ca,omitempty"`    // the certificate of the authority, in PEM, once a node has served
}

// WebLoginParams asks for a link. That of root may move processes, unless ReadOnly.
type WebLoginParams struct {
	ReadOnly bool `json:"read_only,omitempty"`
}

// WebLink logs in once. It is a secret.
type WebLink struct {
	URL      string    `json:"url"`
	Expires  time.Time `json:"expires"`
	ReadOnly bool      `json:"read_only"`
}

// WebTokenParams asks for the token of /metrics; with New, for one that replaces it.
type WebTokenParams struct {
	New bool `json:"new,omitempty"`
}

// WebToken is that secret.
type WebToken struct {
	Token string `json:"token"`
}
