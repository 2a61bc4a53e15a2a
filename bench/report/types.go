package report

import "time"

// SchemaV1 is the value of Schema in a report of this version.
const SchemaV1 = "ovnd-bench/v1"

// A Report has the results of one run.
type Report struct {
	Schema  string  `json:"schema"` // SchemaV1
	Run     Run     `json:"run"`
	Machine Machine `json:"machine"`
	// Peer is the second machine of a run between two. Traffic starts on the first.
	Peer     *Machine `json:"peer,omitempty"`
	Settings Settings `json:"settings"`
	// Subjects are in the order in which tables show them.
	Subjects []Subject `json:"subjects"`
	// Benchmarks are in the order in which tables show them. No two have the
	// same group, name and parameters.
	Benchmarks []Benchmark `json:"benchmarks"`
	// Notes are sentences that readers need to interpret the results: tests that were
	// left out and why, simulated parts, disturbances of the run.
	Notes []string `json:"notes,omitempty"`
}

// A Run describes a run.
type Run struct {
	Version string    `json:"version"` // of ovnd: a release, a revision, with "-dirty" when it had changes; or the number that the program says
	Command string    `json:"command"` // the command line that repeats the run, quoted for a shell
	Started time.Time `json:"started"`
	Seconds float64   `json:"seconds"` // duration
	// Interrupted is set if the run was ended early: later rounds are missing.
	Interrupted bool `json:"interrupted,omitempty"`
}

// A Machine describes the machine of a run. [ThisMachine] returns it.
type Machine struct {
	Kernel         string   `json:"kernel"` // release, as uname -r prints it
	Arch           string   `json:"arch"`   // as Go names it: amd64
	CPU            string   `json:"cpu"`    // model
	CPUFeatures    []string `json:"cpu_features,omitempty"`
	Cores          int      `json:"cores"`        // CPUs that this process may use
	MemoryBytes    uint64   `json:"memory_bytes"` // total
	Governor       string   `json:"governor,omitempty"`
	Virtualization string   `json:"virtualization,omitempty"` // hypervisor or container, "none" on bare metal
	Go             string   `json:"go"`
	UID            int      `json:"uid"` // of the user who ran it
	// LoadBefore and LoadAfter are the load averages over one minute at the start and
	// at the end. LoadBefore shows whether the machine was idle.
	LoadBefore float64 `json:"load_before"`
	LoadAfter  float64 `json:"load_after"`
}

// Settings apply to the whole run. Settings that differ between benchmarks, such as an
// MTU or a number of workers, are parameters of the benchmarks.
type Settings struct {
	Rounds        int      `json:"rounds"`
	WindowSeconds float64  `json:"window_seconds"` // measured time of each round
	WarmupSeconds float64  `json:"warmup_seconds,omitempty"`
	MTU           int      `json:"mtu,omitempty"`                  // of the underlay
	Underlay      string   `json:"underlay,omitempty"`             // "ipv4" or "ipv6"
	Link          string   `json:"link,omitempty"`                 // between the hosts: "veth"; "wire", which cuts and joins segments as network cards do; "nat", with a router too; or "real", between two machines
	Impairment    string   `json:"impairment,omitempty"`           // of the link, or of each line by its name: rate, queue, loss, delay and reordering
	ReceiveBuffer int      `json:"receive_buffer_bytes,omitempty"` // the largest that a subject's socket could get
	SendBuffer    int      `json:"send_buffer_bytes,omitempty"`
	Congestion    string   `json:"congestion_control,omitempty"`
	Offloads      []string `json:"offloads,omitempty"` // of the underlay's devices, those that are on, as ethtool -K names them: "tso", "gro"
	Generator     string   `json:"generator,omitempty"`
	// Integrity is set if every received byte was compared with the one sent. Such a
	// run can be compared only with others of this kind.
	Integrity bool `json:"integrity,omitempty"`
}

// Kinds of subjects.
const (
	KindOvnd   = "ovnd"   // a part of this project
	KindKernel = "kernel" // never leaves the kernel: an upper bound
	KindPeer   = "peer"   // another program in user space
)

// A Subject is a program or a configuration that is measured.
type Subject struct {
	Name    string `json:"name"`            // without blanks, "/" or "=": "ovnd-chacha20-poly1305", "wireguard-go"
	Title   string `json:"title,omitempty"` // for readers; empty: the name
	Kind    string `json:"kind"`            // KindOvnd, KindKernel or KindPeer
	Version string `json:"version,omitempty"`
	Options string `json:"options,omitempty"` // of a peer: its arguments or settings
	MTU     int    `json:"mtu,omitempty"`     // inside it
	// Baseline is set if others are compared with this subject. The report shows the
	// ratio of every other subject to each baseline.
	Baseline bool `json:"baseline,omitempty"`
	// Sealed is set if the subject encrypts and authenticates.
	Sealed bool `json:"sealed,omitempty"`
}

// A Benchmark is one kind of load, with the results of all subjects.
type Benchmark struct {
	Group string `json:"group"` // "path", "encap", "vip", "dns", "scale"
	Name  string `json:"name"`  // without blanks, "/" or "=": "tcp1"
	Title string `json:"title"` // for readers: "TCP, one flow"
	// Params are the parameters of the load, by name: "size": "64", "workers": "2".
	// Neither names nor values may have blanks, "/" or "=".
	Params map[string]string `json:"params,omitempty"`
	// Varies names the parameter on the x axis of plots. Benchmarks with the same group
	// and name that differ only in this parameter form one plot.
	Varies  string   `json:"varies,omitempty"`
	Metrics []Metric `json:"metrics"` // ratios are calculated from the first one, and from those that are marked as compared
	// Simulated says which part was simulated; empty if none was.
	Simulated string   `json:"simulated,omitempty"`
	Results   []Result `json:"results"`
}

// Directions of metrics.
const (
	HigherIsBetter = "higher"
	LowerIsBetter  = "lower"
	Informative    = "none" // for information, such as the offered load
)

// A Metric is a quantity that a benchmark measures.
type Metric struct {
	Name   string `json:"name"`            // unique in its benchmark, without blanks, "/" or "=": "throughput"
	Title  string `json:"title,omitempty"` // the heading of its column; empty: the unit
	Unit   string `json:"unit"`            // without blanks: "Gbit/s", "s/GB", "µs"
	Better string `json:"better"`          // HigherIsBetter, LowerIsBetter or Informative
	// Exact metrics, such as allocations and bytes on the wire, have no noise: any
	// difference is significant.
	Exact bool `json:"exact,omitempty"`
	// Compared is set if the metric has ratios to the baselines although it is not the first one.
	Compared bool `json:"compared,omitempty"`
}

// A Result has one subject's values in a benchmark.
type Result struct {
	Subject string  `json:"subject"` // a subject's name
	Rounds  []Round `json:"rounds"`  // ascending
	// Summary and Ratios are for programs that read the JSON. [Report.Write] calculates
	// them and [Read] drops them. Summary has the measured metrics, Ratios the
	// baselines other than the subject itself.
	Summary map[string]Spread `json:"summary,omitempty"`
	Ratios  map[string]Ratio  `json:"ratios,omitempty"`
	// MetricRatios is like Ratios, for the metrics that are marked as compared: by metric, and then
	// by baseline.
	MetricRatios map[string]map[string]Ratio `json:"metric_ratios,omitempty"`
}

// A Round is one measurement.
type Round struct {
	// Round counts from 0. Results of a benchmark with the same round were measured one
	// after the other and form a pair.
	Round int `json:"round"`
	// Values are finite numbers by the name of their metric. Metrics may be missing.
	Values    map[string]float64 `json:"values,omitempty"`
	Latency   *Latency           `json:"latency,omitempty"`
	Intervals []Intervals        `json:"intervals,omitempty"`
	// Failed is the reason why there are no values.
	Failed string `json:"failed,omitempty"`
}

// Latency is a distribution of times in microseconds, from an HDR histogram.
// [NewLatency] creates one.
type Latency struct {
	Count  int64   `json:"count"` // of samples, including those added by the correction
	Min    float64 `json:"min"`
	Mean   float64 `json:"mean"`
	Max    float64 `json:"max"`
	StdDev float64 `json:"stddev"`
	// Percentiles ascend in both fields, from the median to 100.
	Percentiles []Percentile `json:"percentiles"`
	// ExpectedInterval is the time between two requests in microseconds with which the
	// distribution was corrected for coordinated omission: a request that waited behind
	// a late one counts from its due time. 0: not corrected, because requests never
	// wait for answers.
	ExpectedInterval float64 `json:"expected_interval,omitempty"`
	// Lost is the number of requests without an answer. They are not in the
	// distribution.
	Lost int64 `json:"lost,omitempty"`
}

// A Percentile is the time within which a share of the requests was answered.
type Percentile struct {
	Percent float64 `json:"percent"` // 50 is the median
	Value   float64 `json:"value"`   // microseconds
}

// Intervals are the values of a metric in equal parts of the window.
type Intervals struct {
	Metric  string    `json:"metric"`  // its name
	Seconds float64   `json:"seconds"` // length of each interval
	Values  []float64 `json:"values"`
}
