package types

// CheckRequest is the body of POST /ovnd/check.
type CheckRequest struct {
	// From is a service, a task or a container. On a guest it may be empty, which means the guest.
	From string `json:"From,omitempty"`
	// Host is the name or address that a program in From would connect to.
	Host string `json:"Host"`
	Port uint16 `json:"Port"`
	// Protocol is "tcp" or "udp". Empty: "tcp".
	Protocol string `json:"Protocol,omitempty"`
}

// CheckResponse says whether a connection works, and if not, why.
type CheckResponse struct {
	OK bool `json:"OK"`
	// Steps end with the first one that fails.
	Steps []CheckStep `json:"Steps"`
}

// CheckStep is one step of a connection.
type CheckStep struct {
	// Step is StepSource or one of the constants after it.
	Step string `json:"Step"`
	// Result is CheckOK, CheckWarn or CheckFail.
	Result string `json:"Result"`
	Text   string `json:"Text"`
	Remedy string `json:"Remedy,omitempty"`
}

// The steps of a check, in their order.
const (
	StepSource  = "source"  // a task of From runs, and its node can be asked
	StepNetwork = "network" // source and destination share a network
	StepName    = "name"    // the name resolves
	StepTasks   = "tasks"   // a task behind it is ready
	StepFault   = "fault"   // no fault breaks the connection; absent if it meets none
	StepRules   = "rules"   // no rule forbids the connection
	StepPath    = "path"    // packets pass between the nodes
	StepPort    = "port"    // a server accepts the connection
)

// The results of a step.
const (
	CheckOK   = "ok"
	CheckWarn = "warn" // the check goes on
	CheckFail = "fail"
)
