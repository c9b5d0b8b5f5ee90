------------------------------ MODULE Ringlock ------------------------------
(***************************************************************************)
(* The lock protocol for one key.  Names in brackets are rules of          *)
(* docs/PROTOCOL.md.  README.md says how to read this, what each rule is   *)
(* in proto/src, and what is left out.                                     *)
(***************************************************************************)
EXTENDS Integers, FiniteSets, Sequences, TLC

CONSTANTS
  Clients,
  Members,        \* the nodes of the cluster
  Group,          \* the nodes of the key
  NextGroup,      \* its nodes after the change of topology; Group for no change
  Attempts,       \* of each client
  Losses,         \* how often a node loses its data
  Horizon,        \* the last tick
  Ttl,            \* of an entry, in ticks
  Drift,          \* an entry may expire this much early
  ViewLease,      \* a client relies on a confirmation of its view for this long
  ClocksHold      \* FALSE: an entry may expire at any time

CONSTANT Without  \* names of rules that are switched off: {} is the protocol

(* The rules.  Without any one of them a claim breaks (scripts/tla.sh). *)
AsksMajority       == "AsksMajority"       \notin Without
WritesFenceBack    == "WritesFenceBack"    \notin Without
RaisesOwnEntryOnly == "RaisesOwnEntryOnly" \notin Without
DrawsFreshToken    == "DrawsFreshToken"    \notin Without
CountsFromRequest  == "CountsFromRequest"  \notin Without
SubtractsDrift     == "SubtractsDrift"     \notin Without
HasEpochInFence    == "HasEpochInFence"    \notin Without
ChecksView         == "ChecksView"         \notin Without
ConfirmsView       == "ConfirmsView"       \notin Without
WaitsOutTtl        == "WaitsOutTtl"        \notin Without
ChecksNonce        == "ChecksNonce"        \notin Without
HasJointView       == "HasJointView"       \notin Without
WaitsOutJointPhase == "WaitsOutJointPhase" \notin Without

VARIABLES
  now,
  views,          \* the decided views; the index is the epoch
  nodes,          \* what each node stores
  clients,        \* what each client knows of its last attempt
  grants,         \* all fences, in the order in which they were granted
  losses          \* so far

vars == <<now, views, nodes, clients, grants, losses>>

Never == -1
Nobody == <<>>

IsMajority(S, T) == 2 * Cardinality(S \cap T) > Cardinality(T)
Max(S) == CHOOSE x \in S : \A y \in S : x >= y
Range(f) == {f[x] : x \in DOMAIN f}

-----------------------------------------------------------------------------
(* Nodes.  view = 0 is quarantine: the node grants nothing [O8]. *)

EmptyNode == [view |-> 0, nonce |-> 0, since |-> 0,
              counter |-> 0, holder |-> Nobody, expiry |-> 0]

(* The data is gone.  A process finds the node and gives it a new nonce [M1]. *)
Lose(n) ==
  /\ n \in Group
  /\ losses < Losses
  /\ losses' = losses + 1
  /\ nodes' = [nodes EXCEPT ![n] =
       [EmptyNode EXCEPT !.nonce = nodes[n].nonce + 1, !.since = now]]
  /\ UNCHANGED <<now, views, clients, grants>>

(* A decided view reaches a node, perhaps late.  Counters start again [O6]. *)
Adopt(n, epoch) ==
  /\ nodes[n].view < epoch
  /\ ChecksNonce => nodes[n].nonce = views[epoch].nonces[n]
  /\ nodes' = [nodes EXCEPT ![n].view = epoch, ![n].since = 0, ![n].counter = 0]
  /\ LET AtLeast(e) == {m \in Members : nodes'[m].view >= e}
         Reached(e) == IF views[e].reached = Never /\ IsMajority(AtLeast(e), Members)
                       THEN now ELSE views[e].reached
     IN views' = [e \in DOMAIN views |-> [views[e] EXCEPT !.reached = Reached(e)]]
  /\ UNCHANGED <<now, clients, grants, losses>>

-----------------------------------------------------------------------------
(* Views.  The vote of a majority [V1] is one step here. *)

Current == views[Len(views)]

Decide(view) ==
  /\ IsMajority({n \in Members : nodes[n].view = Len(views)}, Members)
  /\ views' = Append(views, [view EXCEPT !.reached = Never])
  /\ UNCHANGED <<now, nodes, clients, grants, losses>>

Readmit(n) ==
  /\ nodes[n].view = 0
  /\ nodes[n].nonce # Current.nonces[n]
  /\ WaitsOutTtl => now >= nodes[n].since + Ttl
  /\ Decide([Current EXCEPT !.nonces[n] = nodes[n].nonce])

BeginChange ==
  /\ Group # NextGroup
  /\ Current.groups = {Group}
  /\ Decide([Current EXCEPT !.groups =
       IF HasJointView THEN {Group, NextGroup} ELSE {NextGroup}])

(* Leases of clients that do not know the joint view have ended by then. *)
EndChange ==
  /\ Cardinality(Current.groups) = 2
  /\ Current.reached # Never
  /\ WaitsOutJointPhase => now >= Current.reached + Ttl + ViewLease
  /\ Decide([Current EXCEPT !.groups = {NextGroup}])

-----------------------------------------------------------------------------
(* Clients.  counts[n] is the count that node n granted, or 0.  A request and
   its answer are one step.  An answer that is lost is one that the client does
   not use; a refusal is no step, because it changes nothing that matters. *)

Idle(attempt) == [phase |-> "idle", attempt |-> attempt, view |-> 0, t0 |-> 0,
                  counts |-> [n \in Members |-> 0], above |-> 0, fence |-> 0]

Token(c, attempt) == <<c, IF DrawsFreshToken THEN attempt ELSE 0>>
Own(c) == Token(c, clients[c].attempt)

ValidUntil(t0) == t0 + Ttl - (IF SubtractsDrift THEN Drift ELSE 0)
IsValid(c) == clients[c].phase = "holding" /\ now < ValidUntil(clients[c].t0)

Start(c) ==
  /\ clients[c].phase = "idle"
  /\ clients[c].attempt < Attempts
  /\ \E epoch \in DOMAIN views :
       clients' = [clients EXCEPT ![c] =
         [Idle(@.attempt + 1) EXCEPT
            !.phase = "asking", !.view = epoch, !.t0 = now,
            !.above = IF ClocksHold THEN 0 ELSE Max({0} \cup Range(grants))]]
  /\ UNCHANGED <<now, views, nodes, grants, losses>>

(* Whether a request may find node n without an entry.  The entry has expired,
   or the RELEASE of an earlier attempt with the same token arrives late. *)
MayBeFree(n) ==
  \/ nodes[n].holder = Nobody
  \/ ~ClocksHold
  \/ now >= nodes[n].expiry - Drift
  \/ \E c \in Clients : \E attempt \in 1..(clients[c].attempt - 1) :
       nodes[n].holder = Token(c, attempt)

(* ACQUIRE [N2, N3]. *)
Ask(c, n) ==
  /\ clients[c].phase = "asking"
  /\ clients[c].counts[n] = 0
  /\ n \in UNION views[clients[c].view].groups
  /\ IF ChecksView THEN nodes[n].view = clients[c].view ELSE nodes[n].view > 0
  /\ MayBeFree(n)
  /\ nodes' = [nodes EXCEPT ![n].counter = @ + 1, ![n].holder = Own(c),
                            ![n].expiry = now + Ttl]
  /\ clients' = [clients EXCEPT ![c].counts[n] = nodes[n].counter + 1]
  /\ UNCHANGED <<now, views, grants, losses>>

(* EXTEND(keep): raises a low counter to one that another node granted [G5]. *)
WriteBack(c, n) ==
  /\ clients[c].phase = "asking"
  /\ clients[c].counts[n] > 0
  /\ IF ChecksView THEN nodes[n].view = clients[c].view ELSE nodes[n].view > 0
  /\ RaisesOwnEntryOnly => nodes[n].holder = Own(c)
  /\ \E floor \in {clients[c].counts[m] : m \in Members} :
       /\ floor > clients[c].counts[n]
       /\ nodes' = [nodes EXCEPT ![n].counter = Max({@, floor})]
       /\ clients' = [clients EXCEPT ![c].counts[n] = floor]
  /\ UNCHANGED <<now, views, grants, losses>>

(* Whether the nodes S suffice for a grant.  The mutant needs one node less. *)
IsQuorum(S, group) ==
  IF AsksMajority THEN IsMajority(S, group)
                  ELSE 2 * Cardinality(S \cap group) >= Cardinality(group) - 1

(* A majority served the view less than ViewLease before the attempt.  It cannot
   have done so after a majority had gone on to the next view. *)
IsConfirmed(c) ==
  LET next == clients[c].view + 1 IN
  IF next \in DOMAIN views /\ views[next].reached # Never
  THEN clients[c].t0 < views[next].reached + ViewLease
  ELSE TRUE

Grant(c) ==
  LET counts == clients[c].counts
      Granted == {n \in Members : counts[n] > 0}
      t0 == IF CountsFromRequest THEN clients[c].t0 ELSE now
      epoch == IF HasEpochInFence THEN clients[c].view ELSE 0
  IN
  /\ clients[c].phase = "asking"
  /\ now < ValidUntil(t0)
  /\ ConfirmsView => IsConfirmed(c)
  /\ \E f \in {counts[n] : n \in Granted} :
       LET Agreed == IF WritesFenceBack THEN {n \in Granted : counts[n] = f}
                                        ELSE {n \in Granted : counts[n] <= f}
       IN
       /\ \A group \in views[clients[c].view].groups : IsQuorum(Agreed, group)
       /\ grants' = Append(grants, 100 * epoch + f)
       /\ clients' = [clients EXCEPT ![c] =
            [Idle(@.attempt) EXCEPT !.phase = "holding", !.t0 = t0,
               !.above = clients[c].above, !.fence = IF ClocksHold THEN 0 ELSE 100 * epoch + f]]
  /\ UNCHANGED <<now, views, nodes, losses>>

(* An attempt is given up, or a lease ends.  RELEASE goes to every node [R1].  An
   entry that it does not reach delays others and changes nothing else. *)
End(c) ==
  /\ clients[c].phase # "idle"
  /\ clients' = [clients EXCEPT ![c] = Idle(@.attempt)]
  /\ nodes' = [n \in Members |->
       IF nodes[n].holder = Own(c) THEN [nodes[n] EXCEPT !.holder = Nobody, !.expiry = 0]
                                   ELSE nodes[n]]
  /\ UNCHANGED <<now, views, grants, losses>>

-----------------------------------------------------------------------------
Tick ==
  /\ now < Horizon
  /\ now' = now + 1
  /\ UNCHANGED <<views, nodes, clients, grants, losses>>

Init ==
  /\ now = 0
  /\ views = <<[groups |-> {Group}, nonces |-> [n \in Members |-> 0], reached |-> 0]>>
  /\ nodes = [n \in Members |-> [EmptyNode EXCEPT !.view = 1]]
  /\ clients = [c \in Clients |-> Idle(0)]
  /\ grants = <<>>
  /\ losses = 0

Next ==
  \/ Tick
  \/ BeginChange
  \/ EndChange
  \/ \E n \in Members : Lose(n) \/ Readmit(n) \/ \E epoch \in DOMAIN views : Adopt(n, epoch)
  \/ \E c \in Clients : Start(c) \/ Grant(c) \/ End(c)
  \/ \E c \in Clients, n \in Members : Ask(c, n) \/ WriteBack(c, n)

Spec == Init /\ [][Next]_vars

(* Clients are alike, and so are nodes with the same part in both groups. *)
Symmetry ==
  Permutations(Clients)
    \cup Permutations(Group \cap NextGroup) \cup Permutations(Group \ NextGroup)
    \cup Permutations(NextGroup \ Group) \cup Permutations(Members \ (Group \cup NextGroup))

-----------------------------------------------------------------------------
(* [S1] No two leases are valid at once. *)
Exclusion == \A c, d \in Clients : IsValid(c) /\ IsValid(d) => c = d

(* [S2a] Fences grow in the order of grants. *)
FenceOrder == \A i, j \in DOMAIN grants : i < j => grants[i] < grants[j]

(* [S2b] Without any clock: fences differ, and an attempt that starts after a
   grant gets a higher one. *)
Fence ==
  /\ \A i, j \in DOMAIN grants : i # j => grants[i] # grants[j]
  /\ \A c \in Clients : clients[c].fence > 0 => clients[c].fence > clients[c].above

(* No claim: every configuration must break it, or its bounds are too small.  All
   attempts are granted, and one of them under the last view. *)
LastEpoch == 1 + Losses + (IF Group = NextGroup THEN 0 ELSE 2)
Unseen ==
  Len(grants) = Attempts * Cardinality(Clients) =>
    \A i \in DOMAIN grants : grants[i] < 100 * LastEpoch
=============================================================================
