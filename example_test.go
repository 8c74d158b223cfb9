package millrace_test

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"strings"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/mqtt"
)

// This example starts a broker, and subscribes and publishes in process.
func Example() {
	ctx := context.Background()
	cfg := millrace.Defaults()
	cfg.Admin.Address = "" // disable the admin API and dashboard
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	node, err := millrace.Start(ctx, cfg, slog.Default(), millrace.InMemory())
	if err != nil {
		log.Fatal(err)
	}
	defer node.Stop(ctx)

	received := make(chan millrace.Message, 1)
	_, err = node.Subscribe(ctx, "greetings/+", 1, func(m millrace.Message) error {
		received <- m
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	err = node.Publish(ctx, millrace.Message{Topic: "greetings/world", Payload: []byte("hello"), QoS: 1})
	if err != nil {
		log.Fatal(err)
	}
	m := <-received
	fmt.Printf("%s: %s\n", m.Topic, m.Payload)
	// Output: greetings/world: hello
}

// This example configures listeners, a durable queue and an MQTT bridge.
func ExampleConfig() {
	cfg := millrace.Defaults()
	cfg.Listeners = map[string]millrace.Listener{
		"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:1883"},
		"web": {Type: millrace.WS, Address: "127.0.0.1:8083"},
	}

	orders := cfg.Queues.Defaults
	orders.Partitions = 4
	orders.MaxBytes = 2 * millrace.GiB
	cfg.Queues.Declared["orders"] = orders

	cloud := millrace.DefaultConnector()
	cloud.URL = "mqtts://broker.example.com:8883"
	cloud.Out = []string{"sensors/# -> site7/sensors/#"}
	cfg.Connectors["cloud"] = cloud

	fmt.Println(cfg.Validate())
	// Output: <nil>
}

// startNode starts an in-memory node on a free port.
func startNode(opts ...millrace.Option) *millrace.Node {
	cfg := millrace.Defaults()
	cfg.Admin.Address = ""
	cfg.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	node, err := millrace.Start(context.Background(), cfg, slog.New(slog.DiscardHandler), append(opts, millrace.InMemory())...)
	if err != nil {
		log.Fatal(err)
	}
	return node
}

// This example consumes a durable queue. The queue redelivers a message if the handler fails.
func ExampleNode_Subscribe() {
	ctx := context.Background()
	node := startNode()
	defer node.Stop(ctx)

	// Publish returns once the message is stored.
	err := node.Publish(ctx, millrace.Message{Topic: "$queue/orders", Payload: []byte("order 1"), QoS: 1})
	if err != nil {
		log.Fatal(err)
	}
	attempts, done := 0, make(chan struct{})
	sub, err := node.Subscribe(ctx, "$share/workers/$queue/orders", 1, func(m millrace.Message) error {
		if attempts++; attempts == 1 {
			return errors.New("database unavailable") // the queue redelivers the message
		}
		fmt.Printf("%s processed in attempt %d\n", m.Payload, attempts)
		close(done)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	<-done
	sub.Close()
	<-sub.Done()
	// Output: order 1 processed in attempt 2
}

// connectPaho connects an Eclipse Paho client to the node without a network listener.
func connectPaho(ctx context.Context, node *millrace.Node, connect *paho.Connect) (*paho.Client, error) {
	conn, err := node.InProcessConn()
	if err != nil {
		return nil, err
	}
	client := paho.NewClient(paho.ClientConfig{Conn: packets.NewThreadSafeConn(conn)})
	_, err = client.Connect(ctx, connect) // closes conn on failure
	return client, err
}

// This example connects the Eclipse Paho client in process.
func ExampleNode_InProcessConn() {
	ctx := context.Background()
	node := startNode()
	defer node.Stop(ctx)

	conn, err := node.InProcessConn()
	if err != nil {
		log.Fatal(err)
	}
	client := paho.NewClient(paho.ClientConfig{Conn: packets.NewThreadSafeConn(conn)})
	connack, err := client.Connect(ctx, &paho.Connect{ClientID: "lamp", CleanStart: true})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Disconnect(&paho.Disconnect{})
	fmt.Println("reason code:", connack.ReasonCode)
	// Output: reason code: 0
}

// This example tracks client connections.
func ExampleOnConnect() {
	ctx := context.Background()
	onConnect := millrace.OnConnect(func(_ *millrace.Node, e millrace.ClientEvent) {
		fmt.Println(e.ClientID, "connected")
	})
	onDisconnect := millrace.OnDisconnect(func(_ *millrace.Node, e millrace.ClientEvent) {
		fmt.Println(e.ClientID, "disconnected:", e.Reason)
	})
	node := startNode(onConnect, onDisconnect)
	defer node.Stop(ctx) // waits for the callbacks

	if _, err := connectPaho(ctx, node, &paho.Connect{ClientID: "lamp", CleanStart: true}); err != nil {
		log.Fatal(err)
	}
	// Output:
	// lamp connected
	// lamp disconnected: server shutting down
}

// tokenAccess authenticates clients with a token for each user.
type tokenAccess map[string]string

func (a tokenAccess) Connect(_ context.Context, p *millrace.Peer, password []byte) (millrace.Rights, error) {
	token, ok := a[p.User]
	if !ok || subtle.ConstantTimeCompare(password, []byte(token)) != 1 {
		return nil, &mqtt.Error{Code: mqtt.BadUserNameOrPassword}
	}
	return prefixRights("users/" + p.User + "/"), nil
}

// prefixRights restricts a client to the topics that start with a prefix.
type prefixRights string

func (r prefixRights) CanReceive(topic string) bool { return strings.HasPrefix(topic, string(r)) }

func (r prefixRights) AuthorizePublish(topic string, _ byte, _ bool) error {
	if !r.CanReceive(topic) {
		return errors.New("topic of another user")
	}
	return nil
}

func (r prefixRights) AuthorizeSubscribe(string, byte) (all bool, err error) {
	return false, nil // allow any filter, and check each message with CanReceive
}

func (r prefixRights) AuthorizeConsume(_, _ string) error { return errors.New("no queues") }

// This example adds custom authentication and authorization.
func ExampleWithAccess() {
	ctx := context.Background()
	node := startNode(millrace.WithAccess(tokenAccess{"anna": "sesame"}))
	defer node.Stop(ctx)

	client, err := connectPaho(ctx, node, &paho.Connect{
		CleanStart: true, UsernameFlag: true, Username: "anna", PasswordFlag: true, Password: []byte("sesame"),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Disconnect(&paho.Disconnect{})
	for _, topic := range []string{"users/anna/lamp", "users/bert/lamp"} {
		_, err := client.Publish(ctx, &paho.Publish{Topic: topic, Payload: []byte("on"), QoS: 1})
		fmt.Println(topic, "allowed:", err == nil)
	}
	// Output:
	// users/anna/lamp allowed: true
	// users/bert/lamp allowed: false
}
