package lint

// order has every package that a node is made of: each imports only such as stand below it. What is
// below a package that is listed, and has no line of its own, counts as that one.
var order = []string{
	"cmd",
	"", // the public API
	"internal/node",
	"internal/admin",
	"internal/monitor",
	"internal/metrics",
	"internal/storage",
	"internal/backup",
	"internal/accessfiles",
	"internal/history/replicated",
	"internal/membership",
	"internal/connect",
	"internal/broker/ownership",
	"internal/broker/routing",
	"internal/broker/queueing",
	"internal/broker",
	"internal/queues",
	"internal/replicas",
	"internal/history",
	"internal/sparkplug",
	"internal/replog",
	"internal/sessionstore",
	"internal/wal",
	"internal/cluster",
	"internal/listener",
	"internal/netpoll",
	"internal/access",
	"internal/telemetry",
	"internal/logging",
	"internal/datadir",
	"internal/vfs",
	"internal/memory",
	"internal/fairshare",
	"internal/clock",
	"internal/catalog",
	"internal/config",
	"internal/partition",
	"internal/access/rules",
	"internal/retained",
	"internal/session",
	"internal/message",
	"internal/wire",
	"internal/client",
	"topic",
	"mqtt",
}

// beside are programs and tests beside the broker. They import what they need, and of the packages
// in order only cmd imports them.
var beside = []string{
	"internal/bench", "internal/chaos", "internal/demo", "internal/lint", "internal/screen", "internal/sim",
	"internal/top", "test", "tools",
}

// pure packages do no I/O, start no goroutine and read no clock.
var pure = []string{
	"internal/catalog", "internal/partition", "internal/access/rules", "internal/retained", "internal/session", "internal/message", "internal/wire", "topic", "mqtt",
}

// onlyImports restricts what packages that other programs embed or that only look at the wire may
// import of this module, whatever their place.
var onlyImports = map[string][]string{
	"internal/config": {},
	"internal/client": {"mqtt"},
	"internal/bench":  {"mqtt", "internal/screen"},
	"internal/screen": {},
	"internal/lint":   {},
}

// pureStandard lists what a pure package may not import of the standard library: it takes time as
// an argument, does no I/O and starts nothing.
var pureStandard = []string{"net", "net/http", "os", "syscall", "log", "log/slog", "context", "time"}

// forbiddenNames are package names that say nothing about what is inside.
var forbiddenNames = []string{"util", "utils", "common", "types", "helpers", "helper", "manager", "misc", "shared", "base"}

// Budgets, in lines. The 95th percentile counts non-test files; the largest file may be a test.
const (
	fileP95     = 600
	fileMax     = 1000
	functionP95 = 60
	functionMax = 100
)

// longFunctions are tables in the form of a switch, which would not read better in pieces:
// "path:function".
var longFunctions = map[string]string{}

// forTests are packages, functions and methods below internal that only tests use, with the reason
// why they stand with the product.
var forTests = map[string]string{
	"client":                 "tests are clients too, and do what no command does",
	"config.WriteReference":  "a test writes docs/configuration.md",
	"lint":                   "the rules are tests",
	"message.Message.Kept":   "whoever keeps messages is asked by its tests whose the bytes are",
	"metrics.WriteReference": "a test writes docs/metrics.md",
	"metrics.metric.check":   "and looks at the tags",
	"partition/check":        "judges what queues did under crashes",
	"replog":                 "what connects the hosts of several nodes calls it",
	"sim":                    "a bubble of testing/synctest is a test's",
	"vfs/memdisk":            "a disk that fails is for tests",
	"wal.Log.Awaited":        "tests without goroutines ask whether somebody waits",
}

// answersThatCount are methods below internal whose result nobody may drop, within their package,
// with what is lost by it.
var answersThatCount = map[string]string{
	"queues.Partition.attach": "a consumer whose group is missing gets nothing from the partition until it is told",
	"queues.Partition.join":   "a consumer whose group is missing gets nothing from the partition until it is told",
}

// sharedNames are names of types that three packages or more declare, with their number. Nothing is
// to be added.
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

// oneImplementation are interfaces with one implementation, which stands no higher than they do,
// with the reason.
var oneImplementation = map[string]string{
	"internal/broker.IgnorableWillError": "errors of programs that embed a node may be so too",
	"internal/cluster.Network":           "a simulation has the other one",
}
