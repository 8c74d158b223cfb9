package broker

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// blockingAccess is an Access that blocks until the test supplies a result.
type blockingAccess struct {
	asked chan context.Context // receives the context of each call to Connect
	// Connect blocks until it receives its result here or its context is done.
	answer chan error
	recall atomic.Pointer[func(*ClientIdentity) (bool, error)]
}

func (a *blockingAccess) Connect(ctx context.Context, p *ClientIdentity, password []byte) (Rights, error) {
	a.asked <- ctx
	select {
	case err := <-a.answer:
		p.User += "-" + string(password)
		return ownTopicRights{p}, err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (a *blockingAccess) Recall(p *ClientIdentity, _ []byte) (Rights, bool, error) {
	if a.recall.Load() == nil {
		return nil, false, nil
	}
	known, err := (*a.recall.Load())(p)
	return ownTopicRights{p}, known, err
}

// ownTopicRights allows a client to publish only to a topic derived from its username.
type ownTopicRights struct{ *ClientIdentity }

func (r ownTopicRights) Publish(topic []byte, _ byte, _ bool) error {
	if string(topic) == "of/"+r.User {
		return nil
	}
	return &mqtt.Error{Code: mqtt.NotAuthorized}
}

func (ownTopicRights) Subscribe(string, byte) (bool, error) { return true, nil }

func (ownTopicRights) Receive([]byte) bool { return true }

func (ownTopicRights) Consume(string, string) error { return nil }

func (a *blockingAccess) knows(f func(*ClientIdentity) (bool, error)) { a.recall.Store(&f) }

func thinking(t *testing.T) (*rig, *blockingAccess) {
	a := &blockingAccess{asked: make(chan context.Context, maxLogins), answer: make(chan error)}
	return newRig(t, func(o *Options) { o.Access = a }), a
}

// knock sends a CONNECT followed by a PINGREQ, which the broker must not answer before the CONNACK.
func (r *rig) knock(t *testing.T, v mqtt.Version, id string) *peer {
	t.Helper()
	p := r.open(t, v)
	c := mqtt.Connect{Version: v, CleanStart: true, ClientID: []byte(id)}
	as("ann", "secret")(&c)
	p.write((*mqtt.Pingreq)(nil).Append(c.Append(nil, v), v))
	return p
}

func TestSlowLoginDelaysConnack(t *testing.T) {
	r, a := thinking(t)
	p := r.knock(t, mqtt.V5, "slow")
	<-a.asked

	// Other clients are served meanwhile. A client that Access has cached needs no call to Connect.
	a.knows(func(*ClientIdentity) (bool, error) { return true, nil })
	other := r.dial(t, mqtt.V311, "other", nil)
	other.quiet()

	a.answer <- nil
	p.read(mqtt.CONNACK, p.ack.Decode)
	if p.ack.Code != mqtt.Success {
		t.Fatal(p.ack.Code)
	}
	p.read(mqtt.PINGRESP, (&mqtt.Pingresp{}).Decode)
	m := mqtt.Publish{Topic: []byte("of/ann-secret"), QoS: 1, PacketID: 1}
	p.write(m.Append(nil, mqtt.V5))
	ack := mqtt.NewPuback(0, 0)
	p.read(mqtt.PUBACK, ack.Decode)
	if ack.Code != mqtt.NoMatchingSubscribers && ack.Code != mqtt.Success {
		t.Errorf("the name that the login found is not the publisher's: %v", ack.Code)
	}
}

func TestUnavailableLoginClosesWithoutConnack(t *testing.T) {
	for _, v := range []mqtt.Version{mqtt.V311, mqtt.V5} {
		r, a := thinking(t)
		p := r.knock(t, v, "unlucky")
		<-a.asked
		a.answer <- errors.New("the server of users is away")
		if h, _ := p.closed(); h.Type != 0 {
			t.Errorf("version %v: a client that should come again was told %v", v, h.Type)
		}
		p = r.knock(t, v, "refused")
		<-a.asked
		a.answer <- &mqtt.Error{Code: mqtt.BadUserNameOrPassword}
		p.read(mqtt.CONNACK, p.ack.Decode)
		if p.ack.Code != mqtt.BadUserNameOrPassword {
			t.Errorf("version %v: %v", v, p.ack.Code)
		}
	}
}

func TestLoginIsCanceledWhenClientDisconnects(t *testing.T) {
	r, a := thinking(t)
	p := r.open(t, mqtt.V5)
	p.write((&mqtt.Connect{Version: mqtt.V5, CleanStart: true, ClientID: []byte("hasty")}).Append(nil, mqtt.V5))
	ctx := <-a.asked
	p.c.Close()
	select {
	case <-ctx.Done():
	case <-time.After(loginTimeout / 2):
		t.Error("Access still thinks about a client that has gone")
	}
}

// Connections beyond the limit of concurrent logins are closed so that they retry, and leave no
// state behind.
func TestLoginsAreBounded(t *testing.T) {
	r, a := thinking(t)
	var closed atomic.Int64
	const more = 50
	for range maxLoginsPerAddress + more {
		p := r.knock(t, mqtt.V311, "")
		go func() { // exits when the CONNACK arrives or the connection closes
			if _, err := io.ReadFull(p.r, make([]byte, 4)); errors.Is(err, io.EOF) {
				closed.Add(1)
			}
		}()
	}
	for range maxLoginsPerAddress {
		<-a.asked
	}
	for end := time.Now().Add(testTimeout); closed.Load() < more && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	if n := closed.Load(); n != more {
		t.Errorf("%d were sent away, want %d", n, more)
	}
	if n := len(a.asked); n != 0 {
		t.Errorf("%d logins too many", n)
	}
}

// If two addresses use up the limit on pending logins, a login from a third is still accepted.
func TestBusiestAddressGivesWayToOtherLogins(t *testing.T) {
	r, a := thinking(t)
	knockFrom := func(host byte) *peer {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, host)}}).Dial("tcp", r.open(t, mqtt.V311).c.RemoteAddr().String())
		if err != nil {
			t.Skip("needs several loopback addresses: ", err)
		}
		t.Cleanup(func() { conn.Close() })
		p := &peer{tb: t, c: conn}
		p.write((&mqtt.Connect{Version: mqtt.V311, CleanStart: true}).Append(nil, mqtt.V311))
		return p
	}
	r.Access.logins.mu.Lock()
	r.Access.logins.limit = 4
	r.Access.logins.mu.Unlock()
	for _, host := range []byte{2, 2, 3, 3, 4} {
		knockFrom(host)
		select {
		case <-a.asked:
		case <-time.After(testTimeout):
			t.Fatalf("the login from address %d does not begin", host)
		}
	}
	if n := r.Access.PendingLogins(); n != 4 {
		t.Errorf("%d logins are in progress", n)
	}
}

// A connection is closed when its credentials expire, regardless of its keep alive.
func TestLoginExpires(t *testing.T) {
	r, a := thinking(t)
	for _, keepAlive := range []uint16{0, 1000} {
		a.knows(func(p *ClientIdentity) (bool, error) {
			p.Expires = time.Now().Add(300 * time.Millisecond)
			return true, nil
		})
		began := time.Now()
		p := r.dial(t, mqtt.V5, "temporary", func(c *mqtt.Connect) { c.KeepAlive = keepAlive })
		h, body := p.closed()
		var d mqtt.Disconnect
		if err := d.Decode(mqtt.V5, h.Flags, body); h.Type != mqtt.DISCONNECT || err != nil || d.Code != mqtt.MaximumConnectTime {
			t.Errorf("keep alive %d: %v %v %v", keepAlive, h.Type, d.Code, err)
		}
		if lasted := time.Since(began); lasted < 250*time.Millisecond {
			t.Errorf("keep alive %d: ended after %v", keepAlive, lasted)
		}
	}
}

func (a *blockingAccess) Review(p *ClientIdentity) (Rights, error) {
	if p.User == "gone" {
		return nil, &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "gone"}
	}
	return ownTopicRights{p}, nil
}

func TestRecheckDisconnectsRemovedUser(t *testing.T) {
	r, a := thinking(t)
	a.knows(func(*ClientIdentity) (bool, error) { return true, nil })
	clients := map[string]*peer{}
	for _, user := range []string{"gone", "here", ""} {
		clients[user] = r.dial(t, mqtt.V5, "c-"+user, as(user, ""))
	}
	r.Access.RecheckRights()
	h, body := clients["gone"].closed()
	var d mqtt.Disconnect
	if err := d.Decode(mqtt.V5, h.Flags, body); err != nil || d.Code != mqtt.NotAuthorized || string(d.Properties.ReasonString) != "gone" {
		t.Errorf("%v %v %v", h.Type, d.Code, err)
	}
	clients["here"].quiet()
	clients[""].quiet()
}
