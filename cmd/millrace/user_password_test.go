package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestPasswordChangesAndConnectedClients(t *testing.T) {
	b := broker(t)
	expect := func(want, input, args string) {
		t.Helper()
		var out bytes.Buffer
		if err := run(strings.Fields(args+" -a "+b.admin), strings.NewReader(input), &out, &out); err != nil {
			out.WriteString("error: " + err.Error())
		}
		if !strings.Contains(out.String(), want) {
			t.Fatalf("%s: got %q, want %q", args, out.String(), want)
		}
	}
	_, address, _ := strings.Cut(b.url, "://")
	login := func(id, password string, want byte) *wire.Conn {
		t.Helper()
		c := wire.Dial(t, "tcp", address, wire.V5, id)
		c.Write(wire.Connect{Version: wire.V5, ClientID: id, Clean: true, Username: new("anna"), Password: new(password)}.Bytes())
		if code := c.Expect(wire.CONNACK).Code; code != want {
			t.Fatalf("the password %s gets %#x, want %#x", password, code, want)
		}
		return c
	}
	expectServed := func(c *wire.Conn) {
		t.Helper()
		c.Write(wire.Pingreq())
		c.Expect(wire.PINGRESP)
	}
	const badPassword, notAuthorized = 0x86, 0x87

	expect("", "first\n", "user add --stdin anna")
	thief := login("thief", "first", 0)
	expect("disconnected 1 client", "second\n", "user passwd --stdin anna")
	thief.Refused(notAuthorized)

	device := login("device", "second", 0)
	expect("stay open with the old password: 1", "third\n", "user passwd --stdin anna --keep-connections")
	expect("stay open with the old password: 1; close them with", "username,password\nanna,third\n", "user import - --mode update")
	expectServed(device)
	login("late", "second", badPassword)

	expect("stay open", "fourth\n", "user passwd --stdin anna --keep-old")
	expect("error: user anna still has an old password", "fifth\n", "user passwd --stdin anna --keep-old")
	expect("users changed: 1", "username,groups\nanna,sensors\n", "user import - --mode update")
	expectServed(device)
	late, switched := login("late", "third", 0), login("switched", "fourth", 0)
	expect("disconnected 2 clients", "", "user passwd anna --revoke-old")
	device.Refused(notAuthorized)
	late.Refused(notAuthorized)
	expectServed(switched)
	login("late", "third", badPassword)
}
