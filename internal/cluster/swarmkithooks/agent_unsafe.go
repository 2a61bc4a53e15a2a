package swarmkithooks

import (
	"math"
	"time"
	_ "unsafe" // for go:linkname
)

//go:linkname dispatcherRPCTimeout github.com/moby/swarmkit/v2/agent.dispatcherRPCTimeout
var dispatcherRPCTimeout time.Duration

// AgentTimeout is how long SwarmKit's agent waits for the first message of a session, and for the answer to a heartbeat.
const AgentTimeout = 5 * time.Second

// DisableAgentTimeout turns [AgentTimeout] off, so that an interceptor can repeat one request for a session during a
// whole outage. After a timeout the agent would pause for up to 8 s, and nothing can shorten that pause.
func DisableAgentTimeout() { dispatcherRPCTimeout = math.MaxInt64 }
