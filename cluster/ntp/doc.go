// Package ntp synchronises the clocks of all nodes.
//
// The leader queries the configured servers and answers NTP requests from the other nodes. If no server is
// configured, its own clock is the reference, at stratum 10, as with chrony's "local" directive. After a failover
// the nodes query the new leader and slew away any difference; a failover does not step the clock.
//
// The core is a pure subset of RFC 5905. Its now argument is monotonic time, and it uses no randomness.
//
//   - burst: the leader is queried 4 times per round, and the reply with the lowest delay is the sample. Other
//     servers are queried once.
//   - filter: of a server's last 8 samples, the one with the lowest delay is used, because queueing only adds delay
//     (section 10). Stored samples are corrected for later clock adjustments.
//   - selection: each server defines an interval, its offset ± its root distance. The largest group whose intervals
//     share a point is accepted if it is a majority; the other servers are falsetickers (section 11.2.1). A single
//     server is accepted; two that disagree are both rejected. The offset is the mean over the accepted servers,
//     weighted by 1/distance.
//   - servo: a Kalman filter over offset and frequency that becomes an alpha-beta filter. It yields a frequency and
//     a residual offset to slew.
//
// The service adjusts the clock with adjtimex(2): the frequency with ADJ_FREQUENCY, and the residual with
// ADJ_OFFSET_SINGLESHOT at 0.5 ms per second. Both remain correct if the daemon dies, because the kernel ends the
// slew itself. The clock is stepped in only two cases:
//
//   - The offset exceeds 1 ms at the first update after boot (Config.Boot), before the node is UP and runs
//     time-sensitive programs.
//   - The offset later exceeds stepFrom in three consecutive updates. A warning is logged, which says so if the
//     clock went backwards under running programs. That disturbs make and databases, but a clock that stays wrong
//     for hours is worse for a cluster (slewing 0.5 s takes 17 minutes).
//
// After boot, an offset above 1000 s is reported but not corrected, as in ntpd. Leap seconds are not announced to
// the kernel; the resulting one-second offset is stepped.
//
// If another daemon disciplines the clock, or the clock belongs to the host (MayDiscipline), the service measures,
// reports and serves the time but never adjusts it.
//
// Goroutines: Service.run owns the core and the clock. It starts one goroutine per query in a round and one per
// listening socket, and waits for them. Close waits for run. The only lock, Service.mu, guards the NTP role and the
// published status; nothing blocks while it is held.
//
// Limits: 8 samples per server, a one-second reply timeout, 1,024 rate-limited clients. The server answers only
// plain 48-byte client requests from allowed addresses, with 48 bytes, so it cannot amplify traffic. It supports no
// control, private or symmetric mode, and no authentication.
//
// The package must never adjust a clock without Config.Discipline, block a caller of Status, or trust a server that
// the majority contradicts.
package ntp
