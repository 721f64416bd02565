# kafka-consumer-groups.

consumer_groups() { # STATES TYPES: prints the name, the state and the type of each, between tabs
  flowstone groups list --sort name | awk -F '  +' -v OFS='\t' -v states=",${1,,}," -v types=",${2,,}," '
    function has(all, one) { return all == ",," || index(all, "," tolower(one) ",") }
    NR > 1 && ($4 == "consumer" || $4 == "-") && has(states, $2) && has(types, $3) { print $1, $2, $3 }'
}

columns() { # aligns the fields between tabs
  awk -F '\t' '{ lines[NR] = $0; for (at = 1; at <= NF; at++) if (length($at) > widths[at]) widths[at] = length($at) }
    END {
      for (line = 1; line <= NR; line++) {
        count = split(lines[line], cells, "\t")
        for (at = 1; at < count; at++) printf "%-" widths[at] "s ", cells[at]
        print cells[count]
      }
    }'
}

kafka-consumer-groups() {
  parse group= topic= all-topics list describe all-groups delete timeout= reset-offsets delete-offsets dry-run execute export to-offset= \
    from-file= to-datetime= by-duration= to-earliest to-latest to-current shift-by= members verbose offsets 'state?' 'type?' validate-regex=
  ignore --timeout
  if option --list; then list_groups; return; fi
  local groups=() group has_all= command
  while option --group; do groups+=("$value"); done
  if option --all-groups; then has_all=yes; elif [ ${#groups[@]} -eq 0 ]; then refuse "give --list, --group or --all-groups"; fi
  if option --describe; then
    ignore --offsets --verbose
    command=(describe_offsets)
    if option --members; then command=(flowstone groups describe --members --); elif option --state; then command=(describe_state); fi
  elif option --delete; then
    command=(flowstone groups delete --)
  elif option --delete-offsets; then
    pass --topic
    command=(flowstone groups delete-offsets "${options[@]}" --)
  elif option --reset-offsets; then
    reset_options
    command=(flowstone groups reset-offsets "${options[@]}" --)
  else
    refuse "give --list, --describe, --delete, --delete-offsets or --reset-offsets"
  fi
  connect
  if [ -n "$has_all" ]; then
    group=$(consumer_groups '' '' | cut -f 1)
    [ -z "$group" ] || mapfile -t groups <<<"$group"
  fi
  local status=0
  for group in "${groups[@]}"; do "${command[@]}" "$group" || status=$?; done
  return $status
}

list_groups() {
  local states= types= fields=1
  if option --state; then states=$value fields+=,2; fi
  if option --type; then types=$value fields+=,3; fi
  connect
  { [ $fields = 1 ] || printf 'GROUP\tSTATE\tTYPE\n'; consumer_groups "$states" "$types"; } | cut -f $fields | columns
}

describe_offsets() {
  echo
  flowstone groups describe -- "$1" | GROUP=$1 awk -F '  +' -v OFS='\t' '
    NR == 2 { print "GROUP", "TOPIC", "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CONSUMER-ID", "HOST", "CLIENT-ID" }
    NR > 2 { print ENVIRON["GROUP"], $1, $2, $3, $4, ($3 == "-" ? "-" : $5), $6, $8, $7 }' | columns
}

describe_state() { flowstone groups describe -- "$1" | sed -n 1p; }

reset_options() {
  local name span='^P(([0-9]+)D)?(T(([0-9]+)H)?(([0-9]+)M)?(([0-9]+)S)?)?$' seconds
  pass --topic; pass --to-offset; pass --shift-by; pass --from-file; pass --to-datetime --to-time
  for name in --all-topics --to-earliest --to-latest --to-current --export; do pass_flag $name; done
  option --dry-run || pass_flag --execute
  if option --by-duration; then
    [[ ${value^^} =~ $span ]] || refuse "--by-duration takes a time span such as P1DT2H30M"
    seconds=$(((10#0${BASH_REMATCH[2]} * 24 + 10#0${BASH_REMATCH[5]}) * 3600 + 10#0${BASH_REMATCH[7]} * 60 + 10#0${BASH_REMATCH[9]}))
    options+=("--to-time=$(utc $((${EPOCHREALTIME/./} / 1000 - seconds * 1000)))")
  fi
}
