package bench

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Events of a fleet scenario, which simulates many devices and a back end. Every run begins with
// EventConnect and EventRest, followed by the events in Scenario.Events. As an exception, if
// Scenario.Events begins with EventStorm, the storm takes the place of EventConnect.
const (
	EventConnect    = "connect"    // the devices connect for the first time, a few at a time
	EventRest       = "rest"       // the devices only send pings
	EventBroadcast  = "broadcast"  // one message goes to all devices
	EventDisconnect = "disconnect" // all connections are reset, which triggers the wills
	EventReconnect  = "reconnect"  // all devices connect at once
	EventStorm      = "storm"      // all devices connect at once, and retry until they succeed
)

var eventUnits = map[string]string{
	EventConnect: "connections", EventRest: "deliveries", EventBroadcast: "deliveries",
	EventDisconnect: "wills", EventReconnect: "connections", EventStorm: "connections",
}

// Worker indexes in a fleet scenario. Bystanders are the clients whose latency is measured during
// an event. The bystanders and the back end each have their own worker process, so that they never
// wait for an event loop that simulates the devices.
const (
	bystanderWorker = iota
	backEndWorker
	firstDeviceWorker
)

// Values of ClientGroup.Role.
const (
	roleDevice  = "device"  // has a retained will, a command filter and the broadcast topic
	roleBackEnd = "backend" // publishes the broadcasts and subscribes to the wills
)

// eventPause is the longest pause between two events. It lets the broker finish deferred work.
const eventPause = time.Second

// defaultStormLimit is the default of Scenario.StormLimit.
const defaultStormLimit = 2 * time.Minute

// listEvents returns the elements of s.Events.
func (s *Scenario) listEvents() []string {
	return strings.Fields(strings.ReplaceAll(s.Events, ",", " "))
}

// findInvalidEvent returns the first event that is unknown or impossible at its position, or "".
func (s *Scenario) findInvalidEvent() string {
	possible := []string{EventStorm, EventBroadcast, EventDisconnect}
	for _, event := range s.listEvents() {
		if !slices.Contains(possible, event) {
			return event
		}
		possible = []string{EventBroadcast, EventDisconnect}
		if event == EventDisconnect {
			possible = []string{EventReconnect, EventStorm}
		}
	}
	return ""
}

// countExtraWorkers returns the number of workers that s needs in addition to Options.Workers.
func (s *Scenario) countExtraWorkers() int {
	if s.Kind == KindFleet {
		return firstDeviceWorker
	}
	return 0
}

// addFleetGroups adds the client groups of this worker and returns their indexes.
func (p *planner) addFleetGroups() []int {
	g := ClientGroup{Clean: true, Ignore: true, Base: "fleet-" + p.plan.Run, Payload: p.s.payload()}
	if p.worker >= firstDeviceWorker {
		p.worker, p.workers = p.worker-firstDeviceWorker, p.workers-firstDeviceWorker
		g.Name, g.Role = roleDevice, roleDevice
		return []int{p.group(g, p.s.Clients, 1)}
	}
	p.worker, p.workers = 0, 1
	p.s.Persistent = false // applies only to the devices
	if p.plan.Worker == backEndWorker {
		g.Name, g.Role = roleBackEnd, roleBackEnd
		return []int{p.group(g, 1, 1)}
	}
	return []int{p.publishers(), p.subscribers()}
}

// buildFleet plans a fleet scenario. All workers have the same sequence of stages, but the work in
// a stage depends on the worker's role.
func (p *planner) buildFleet() {
	persistent := p.s.Persistent
	groups := p.addFleetGroups()
	p.plan.Devices = p.s.Clients
	var devices, others []int
	others = groups
	if p.plan.Worker >= firstDeviceWorker {
		devices, others = groups, nil
	}
	p.stage(Stage{Name: "bystanders", Op: opOpen, Groups: others})
	seen := map[string]int{}
	first, events := EventConnect, p.s.listEvents()
	if len(events) > 0 && events[0] == EventStorm {
		first, events = EventStorm, events[1:]
	}
	for i, event := range append([]string{first, EventRest}, events...) {
		if i > 2 {
			p.stage(Stage{Name: "pause", Op: opHold, Duration: min(eventPause, p.s.Duration)})
		}
		s := Stage{Op: opEvent, Groups: devices}
		switch {
		case p.plan.Worker == bystanderWorker:
			s = p.flow("", groups[0], true)
			s.WarmUp, s.Duration = 0, 0 // the coordinator ends the stage
		case event == EventRest:
			s.Duration = p.s.Duration
		case event == EventStorm:
			s.Drain = cmp.Or(p.s.StormLimit, defaultStormLimit)
		case event == EventConnect:
			s.Rate = p.rateForWorker(p.s.ConnectRate, devices...)
		}
		s.Name = event
		s.Event = event
		s.Unit = eventUnits[event]
		seen[event]++
		if seen[event] > 1 {
			s.Name += " " + strconv.Itoa(seen[event])
		}
		p.stage(s)
	}
	p.stage(Stage{Name: "leave", Op: opClose, Groups: devices, Cleanup: true})
	if persistent {
		p.purgeSessions(devices)
	}
	if seen[EventDisconnect] > 0 {
		p.stage(Stage{Name: "remove", Op: opClearWills, Cleanup: true})
	}
	p.stage(Stage{Name: "close", Op: opClose, Groups: others, Cleanup: true})
}
