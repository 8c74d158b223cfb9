package lint

// layers lists the product's directories from top to bottom. A package may import packages in its
// own layer and in later layers. A subdirectory belongs to the layer that contains it.
var layers = []string{
	"cmd",
	"internal/cli",
	"", // the public API
	"internal/node",
	"internal/connector",
	"internal/broker",
	"internal/queues",
	"internal/cluster",
	"internal/history",
	"internal/store",
	"internal/access",
	"internal/transport",
	"internal/config",
	"internal/protocol",
	"internal/platform",
	"topic",
	"mqtt",
}

// support lists the directories that are not part of the product. They may import any package, and
// the product may not import them.
var support = []string{"test", "tools"}

// pure lists the packages that do no I/O, start no goroutines and do not read the clock.
var pure = []string{
	"internal/cluster/catalog", "internal/store/feature", "internal/store/partition", "internal/access/rules", "internal/protocol/retained", "internal/protocol/session", "internal/protocol/drop", "internal/protocol/tenant", "internal/protocol/presence", "internal/protocol/sparkplug/births", "internal/protocol/message", "internal/platform/wire", "internal/platform/errlist", "internal/platform/yamlcheck", "topic", "mqtt",
}

// onlyImports maps a package to the only packages of this module that it may import, regardless of
// its layer. It keeps reusable packages and MQTT clients independent of the broker.
var onlyImports = map[string][]string{
	"internal/config":           {"topic", "internal/platform/pgurl", "internal/platform/secrets", "internal/platform/textfile", "internal/platform/errlist", "internal/platform/yamlcheck"},
	"internal/transport/client": {"mqtt"},
	"internal/cli/bench":        {"mqtt", "internal/cli/screen", "internal/platform/textfile", "internal/platform/errlist", "internal/platform/yamlcheck"},
	"internal/cli/screen":       {},
	"test/lint":                 {},
}

// impureImports lists the standard library packages that a pure package must not import. A pure
// package takes the time as an argument, does no I/O and starts no goroutines.
var impureImports = []string{"net", "net/http", "os", "syscall", "log", "log/slog", "context", "time"}

// forbiddenNames lists package names that are too generic to describe their contents.
var forbiddenNames = []string{"util", "utils", "common", "types", "helpers", "helper", "manager", "misc", "shared", "base"}

// Length limits, in lines. fileP95 and functionP95 limit the 95th percentile, and fileMax and
// functionMax limit the longest file and function. Only fileMax also applies to test files.
const (
	fileP95     = 600
	fileMax     = 1000
	functionP95 = 60
	functionMax = 100
)

// longFunctions lists the functions that may exceed functionMax, such as a lookup table written as
// a switch. It maps "path:function" to the reason.
var longFunctions = map[string]string{}

// forTests lists the packages, functions and methods under internal that may be used only by tests.
// Each value is the reason for keeping the code outside the test files.
var forTests = map[string]string{
	"transport/client":              "tests use client features that no command needs",
	"config.ConnectorKinds":         "a test checks that each kind has a driver",
	"connector/driver.Registered":   "a test checks that each kind has a driver",
	"config.WriteReference":         "a test generates docs/reference/configuration.md",
	"protocol/message.Message.Kept": "tests of packages that store messages check the ownership of the bytes",
	"node/metrics.WriteReference":   "a test generates docs/reference/metrics.md",
	"node/metrics.metric.check":     "a test validates the struct tags of the metrics",
	"cluster/replog":                "test transports call it to connect the hosts of several nodes",
	"store/wal.Log.HasWaiters":      "single-threaded tests check whether a caller is waiting for the log",
}

// mustUseResults lists the methods under internal whose result must not be discarded by callers in
// the same package. Each value describes the consequence of discarding it.
var mustUseResults = map[string]string{
	"queues.Partition.attach": "a consumer whose group is missing receives no messages from the partition until it is notified",
	"queues.Partition.join":   "a consumer whose group is missing receives no messages from the partition until it is notified",
}

// sharedNames lists the exported type names that are declared in three or more packages. Each value
// is the number of those packages. Do not add entries.
var sharedNames = map[string]int{
	"Client":       4,
	"Group":        3,
	"Listener":     4,
	"Message":      3,
	"Node":         4,
	"Queue":        3,
	"Queues":       3,
	"Set":          4,
	"Subscription": 3,
}

// oneImplementation lists the interfaces that are exempt from the following rule: an interface may
// have a single implementation only if it is needed to call a higher-level package. Each value is
// the reason for the exemption.
var oneImplementation = map[string]string{
	"internal/broker.IgnorableWillError": "programs that embed a node can implement it in their own errors",
	"internal/cluster/mesh.Network":      "the simulator provides a second implementation",
	"internal/cluster/mesh.RaftGroups":   "keeps the connections between nodes independent of Raft",
}
