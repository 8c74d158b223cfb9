package rules

// The groups that give a role in the admin API.
const (
	AdminGroup    = "millrace-admin"
	OperatorGroup = "millrace-operator"
	ViewerGroup   = "millrace-viewer"
)

// The groups to which Defaults grants more than ordinary topics and queues.
const (
	historyGroup    = "millrace-history"
	EventsGroup     = "millrace-events"
	deliveriesGroup = "millrace-deliveries"
	connectorsGroup = "millrace-connectors"
)

// Defaults holds the rules of a node that authenticates clients, but has no ACL rules. They allow
// ordinary topics and queues. A role of the admin API may read over MQTT what it may read there.
var Defaults = New(listDefaults(), nil)

func listDefaults() []*Rule {
	members := func(groups ...string) ClientMatch { return ClientMatch{Groups: groups} }
	const readOnly = "the default rule that makes " + ViewerGroup + " read-only"
	list := []*Rule{
		{ClientMatch: members(AdminGroup, OperatorGroup), Allow: true, Actions: allOperations | History, IncludesProtected: true, Place: "the default rule for admins and operators"},
		{ClientMatch: members(ViewerGroup), Actions: Publish, Place: readOnly},
		{ClientMatch: members(ViewerGroup), Actions: Subscribe, Queues: []string{"*"}, Place: readOnly},
		// A member of a shared subscription takes messages away from the other members.
		{ClientMatch: members(ViewerGroup), Actions: Subscribe, shared: true, Place: readOnly},
	}
	reserve := func(what string, denial Rule, groups ...string) {
		denial.Place = "the default rule that reserves " + what + " for the group " + groups[0]
		approval := denial
		approval.ClientMatch, approval.Allow, approval.IncludesProtected = members(groups...), true, true
		list = append(list, &approval, &denial)
	}
	var events []string
	for _, filter := range []string{"$events/#", "$presence/#", "$SYS/broker/clients/+/+"} {
		events = append(events, filter, "$tenants-sys/+/"+filter)
	}
	reserve("the message history", Rule{Actions: History}, historyGroup, ViewerGroup)
	reserve("events and presence", Rule{Actions: Subscribe | Receive, Topics: events}, EventsGroup, ViewerGroup)
	reserve("delivery events", Rule{Actions: Subscribe | Receive, Topics: []string{"$deliveries/#", "$tenants-sys/+/$deliveries/#"}}, deliveriesGroup, ViewerGroup)
	reserve("the queues of connectors", Rule{Actions: allOperations, Queues: []string{"connector.*"}}, connectorsGroup)
	return append(list, &Rule{Allow: true, Actions: allOperations, IncludesProtected: true, Place: "the default rule for ordinary topics and queues"})
}
