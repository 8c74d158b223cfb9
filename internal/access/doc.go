// Package access answers who a client is, and what it may do. The broker asks it (broker.Access);
// it knows connections only as far as a ClientIdentity describes them.
package access
