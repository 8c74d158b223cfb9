package sim

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"time"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// loginMethod is how the clients of a sequence authenticate. A login or an authorization that takes
// time makes the broker pause a connection, which must not reorder its packets.
type loginMethod string

const (
	anonymous    loginMethod = ""
	withPassword loginMethod = "password"
	withSCRAM    loginMethod = "SCRAM-SHA-256" // MQTT 3.1.1 clients send the password
)

const sequenceUser, sequencePassword = "device", "password of the simulation"

// rivalUser has the same password, and uses the client IDs of sequenceUser.
const rivalUser = "rival"

// serviceAddress is the address of the HTTP authorization service.
var serviceAddress = netip.AddrPortFrom(clientsHost, 9000)

// setUpAccess creates the user and starts the authorization service, if the sequence has them. The
// result stops the service.
func (r *sequenceRun) setUpAccess() (stop func()) {
	if r.Login != anonymous {
		// Neither call can fail for this password.
		hash, _ := users.HashSCRAM([]byte(sequencePassword))
		r.scram, _ = scram.SHA256.NewClient(sequenceUser, sequencePassword, "")
		r.importUsers("upsert", fmt.Sprintf("username,password_hash,groups\n%s,%q,millrace-events\n%s,%[2]q,\n", sequenceUser, hash, rivalUser))
		r.sleep(idleTime)
	}
	if !r.AsksService {
		return func() {}
	}
	listener, _ := r.clientProcess.Listen("tcp", serviceAddress.String()) // the port is free
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		r.sleep(time.Millisecond)
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"result": "allow"}`)
	})}
	r.readers.Go(func() { _ = server.Serve(listener) })
	return func() { _ = server.Close() }
}

// beginExchange returns the properties that begin a SCRAM exchange on the socket.
func (r *sequenceRun) beginExchange(s *scriptedSocket) []wire.Prop {
	s.exchange = r.scram.NewConversation()
	return s.answerChallenge("")
}

// continueExchange responds to the broker's AUTH.
func (s *scriptedSocket) continueExchange(p wire.Packet) {
	s.send(wire.Auth(byte(mqtt.ContinueAuthentication), s.answerChallenge(p.Props.Text(wire.AuthData))...))
}

func (s *scriptedSocket) answerChallenge(challenge string) []wire.Prop {
	response, _ := s.exchange.Step(challenge) // after an error, the broker refuses the login
	return []wire.Prop{wire.Text(wire.AuthMethod, string(withSCRAM)), wire.Text(wire.AuthData, response)}
}

// setRules replaces the ACL rules.
func (r *sequenceRun) setRules(d model.Denial) model.Outcome {
	rules := "rules:\n"
	if d.Client != "" {
		rules += fmt.Sprintf("  - {clients: %s, deny: %s, topics: [%s]}\n", d.Client, d.Action, d.Topic)
	}
	rules += "  - {allow: all}\n  - {allow: all, queues: '*'}\n"
	r.applyRules(rules)
	r.sleep(idleTime)
	return model.Accepted
}

// suspendTenant suspends the tenant, and resumes it as soon as it can.
func (r *sequenceRun) suspendTenant(node int) model.Outcome {
	r.request(node, http.MethodPost, "tenants/"+sequenceTenant+"/suspend", nil)
	for end := time.Now().Add(startTime); time.Now().Before(end); r.sleep(idleTime) {
		if outcome, _ := r.request(node, http.MethodPost, "tenants/"+sequenceTenant+"/resume", nil); outcome != model.Unknown {
			return outcome
		}
	}
	return model.Unknown
}

// claimClientIDs has another user connect with the ID of each offline session that holds messages.
// The next step waits, because the rival may replace a session once its client has emptied it.
func (r *sequenceRun) claimClientIDs(s Step) {
	holdsMessages := func(c *scriptedClient) bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.model.HoldsMessages(c.Tenant, c.Name)
	}
	for _, c := range r.clients {
		if !holdsMessages(c) {
			continue
		}
		if r.sleep(time.Millisecond); !holdsMessages(c) { // the client may have had a step to take
			continue
		}
		r.logEvent("", "another user connects to %s as %s with %s", nameOf(s.Node), c.Name, formatFields(s.Connect))
		p := c.encodeConnect(s)
		p.Username = new(rivalUser)
		socket, _, err := r.open(r.nodes[s.Node], c.Tenant, p)
		if err != nil {
			continue
		}
		r.mu.Lock()
		s.Connect.Client = c.Name
		r.model.AcceptRival(s.Connect)
		r.mu.Unlock()
		_ = socket.SetReadDeadline(time.Now().Add(answerTime))
		_, _ = socket.read() // stay connected while the stored session gets its next owner
		_ = socket.Close()
	}
}
