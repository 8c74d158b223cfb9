package sim

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// A Sequence is a list of steps that runs against a cluster and against the reference model.
type Sequence struct {
	Clients []SequenceClient
	Steps   []Step

	HasQueue bool
	Queue    model.QueueSettings // at the start
	// Defaults apply if a client creates the queue again. They share its Log and Lease.
	Defaults   model.QueueSettings
	Partitions int
	MaxDepth   int // never reached
	MaxBytes   int // likewise

	// HasLedger is true if steps change the cluster settings; see model.Settings.
	HasLedger bool
	// ChecksFiles is true if the model also checks the alarms; see model.NodeFile. If StartsBare is
	// true, the files have no cluster settings until they are edited.
	ChecksFiles, StartsBare bool

	MaxPublishDelay time.Duration // see model.Broker

	Login       loginMethod
	AsksService bool // an HTTP service authorizes the clients
}

// SequenceClient is a client identifier within a tenant, which may be "".
type SequenceClient struct{ Tenant, Name string }

// A Step is one operation of a client or an operator, or a fault. The next step does not wait for
// its response. Any sublist of a sequence is valid, because a client connects when it needs to.
type Step struct {
	Kind   stepKind
	Client int // index in Sequence.Clients
	Node   int
	// Gap is the time until the next step, or untilIdle.
	Gap time.Duration

	Connect      model.Connect // without the client's identity
	Window       int           // Receive Maximum; 0 means none
	Aliases      bool          // the connection uses topic aliases
	Subscription model.Subscription
	Publish      model.Publish
	Padding      int // bytes after the payload
	Result       model.Result
	Denial       model.Denial
	Queue        model.QueueSettings
	Settings     model.Settings
	IsConfirmed  bool   // the change of the settings may drop messages
	Name         string // a consumer group, a topic filter, an API request, a mistake or a file
	Position     string // of a seek
	Fault        Fault
}

// untilIdle is the Step.Gap after which all faults are over, and the model checks for lost
// messages.
const untilIdle time.Duration = math.MaxInt64

// stepKind is the verb of a step.
type stepKind string

// The steps of clients.
const (
	connects        stepKind = "connects"
	disconnects     stepKind = "disconnects"
	changeExpiry    stepKind = "disconnects with a new expiry"
	dropsSocket     stepKind = "closes its socket"
	subscribes      stepKind = "subscribes"
	unsubscribes    stepKind = "unsubscribes"
	publishes       stepKind = "publishes"
	responds        stepKind = "responds from now on"
	pings           stepKind = "pings"
	reauthenticates stepKind = "authenticates again"
)

// The steps of operators.
const (
	purgeQueue     stepKind = "purge the queue"
	seekEarliest   stepKind = "seek to the earliest message"
	seekLatest     stepKind = "seek to the latest message"
	redrive        stepKind = "redrive the dead letters"
	configureQueue stepKind = "create or alter the queue"
	deleteQueue    stepKind = "delete the queue"
	deleteGroup    stepKind = "delete a consumer group"
	pauseQueue     stepKind = "pause the queue"
	resumeQueue    stepKind = "resume the queue"
	deleteSession  stepKind = "delete the session"
	kickClient     stepKind = "disconnect the client"
	clearRetained  stepKind = "clear retained messages"
	deleteTenant   stepKind = "delete the tenant"
	setRules       stepKind = "change the ACL rules"
	callAPI        stepKind = "call"
	publishToAPI   stepKind = "publish"
	purgeClient    stepKind = "ban and purge"
	suspendTenant  stepKind = "suspend and resume the tenant"
	importSessions stepKind = "import a mosquitto.db"
	checkRetained  stepKind = "compare the retained messages"
)

// The steps for the cluster settings.
const (
	applySettings    stepKind = "apply the settings"
	rollBackSettings stepKind = "roll back the settings"
	editFile         stepKind = "reload a file that is"
	applyFile        stepKind = "apply its file"
	reapplyExport    stepKind = "export the settings, and apply them"
	toggleSecret     stepKind = "remove or restore its secret, and reload"
	publishToLedger  stepKind = "publish to the ledger"
)

// The steps of other clients, which must not affect those of the model.
const (
	makeMistake      stepKind = "a stranger sends"
	watchEvents      stepKind = "a stranger watches the client events"
	matchManyFilters stepKind = "a stranger publishes to many of its own filters"
	claimClientIDs   stepKind = "another user claims the sessions that hold messages"
)

// The steps that move sessions and partitions.
const (
	injectFault stepKind = "fault"
	drainNode   stepKind = "drain and undrain"
	loseNode    stepKind = "lose the machine"
	stopNode    stepKind = "stop"
	startNode   stepKind = "start the node that is down"
	replaceNode stepKind = "replace the node that is down"
)

func (k stepKind) isOfClient() bool {
	return slices.Contains([]stepKind{connects, disconnects, changeExpiry, dropsSocket, subscribes, unsubscribes, publishes, responds, pings, reauthenticates}, k)
}

// describe formats a step.
func (q *Sequence) describe(s Step) string {
	who, text := q.Clients[s.Client].Name, string(s.Kind)
	switch s.Kind {
	case connects:
		text += fmt.Sprintf(" to %s with %s, window %d", nameOf(s.Node), formatFields(s.Connect), s.Window)
	case changeExpiry:
		text += fmt.Sprint(" of ", s.Connect.Expiry)
	case subscribes, unsubscribes:
		text += " " + formatFields(s.Subscription)
	case publishes, publishToAPI:
		text += " " + formatFields(s.Publish)
	case responds:
		text += " with " + []string{"nothing", "success", "a failure", "Payload format invalid"}[s.Result]
	case configureQueue:
		text += " " + formatFields(s.Queue)
	case applySettings, rollBackSettings:
		text += fmt.Sprintf(" %s, confirmed: %t", formatFields(s.Settings), s.IsConfirmed)
	case setRules:
		text += " to deny " + formatFields(s.Denial)
	case deleteSession, kickClient, purgeClient:
		text += " " + who
	case injectFault:
		return s.Fault.String()
	default:
		text = strings.TrimSpace(text + " " + s.Name)
	}
	if s.Kind.isOfClient() {
		return who + " " + text
	}
	return nameOf(s.Node) + ": " + text
}

// formatFields formats a struct without the fields that have their zero value.
func formatFields(v any) string {
	fields := strings.Fields(strings.NewReplacer("{", " ", "}", " ", ":true", "").Replace(fmt.Sprintf("%+v", v)))
	return "{" + strings.Join(slices.DeleteFunc(fields, func(f string) bool {
		_, value, hasValue := strings.Cut(f, ":")
		return hasValue && slices.Contains([]string{"", "0", "0s", "false"}, value)
	}), " ") + "}"
}

// String lists the steps.
func (q *Sequence) String() string {
	var b strings.Builder
	if q.HasQueue {
		fmt.Fprintf(&b, "            queue %s with %d partitions\n", formatFields(q.Queue), q.Partitions)
	}
	if q.Login != anonymous || q.AsksService {
		fmt.Fprintf(&b, "            login: %q, HTTP authorization: %t\n", q.Login, q.AsksService)
	}
	for i, s := range q.Steps {
		fmt.Fprintf(&b, "%10d. %s", i+1, q.describe(s))
		if s.Gap == untilIdle {
			b.WriteString("; wait until idle")
		} else if s.Gap > 0 {
			fmt.Fprint(&b, "; wait ", s.Gap)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// without returns the sequence without the steps in [begin, end). The step before them inherits
// their longest wait.
func (q *Sequence) without(begin, end int) *Sequence {
	shorter := *q
	shorter.Steps = slices.Delete(slices.Clone(q.Steps), begin, end)
	if begin > 0 {
		for _, removed := range q.Steps[begin:end] {
			shorter.Steps[begin-1].Gap = max(shorter.Steps[begin-1].Gap, removed.Gap)
		}
	}
	return &shorter
}
