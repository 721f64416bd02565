# kafka-console-producer and kafka-console-consumer.

refuse_client_properties() { # KEY...: they would change what is written or read
  local key
  for key; do
    if client_property "$key"; then refuse "the property $key is not supported"; fi
  done
}

kafka-console-producer() {
  local tuning=(batch-size message-send-max-retries retry-backoff-ms timeout request-timeout-ms metadata-expiry-ms max-block-ms
    max-memory-bytes max-partition-memory-bytes socket-buffer-size)
  parse topic= broker-list= sync 'compression-codec?' request-required-acks= line-reader= property= reader-property= reader-config= \
    producer-property= command-property= producer.config= "${tuning[@]/%/=}"
  ignore --sync "${tuning[@]/#/--}"
  local -A reader=([parse.key]=false [key.separator]=$'\t' [parse.headers]=false [headers.delimiter]=$'\t' [headers.separator]=,
    [headers.key.separator]=: [ignore.error]=false [null.marker]=)
  local topic
  while option --property --reader-property; do
    [[ $value = ?*=* && -n ${reader[${value%%=*}]+set} ]] || refuse "the property ${value%%=*} is not supported"
    reader[${value%%=*}]=${value#*=}
  done
  client_file
  refuse_client_properties partitioner.class interceptor.classes transactional.id
  if option --compression-codec || client_property compression.type; then options+=("--compression=${value:-gzip}"); fi
  if option --request-required-acks || client_property acks; then options+=("--acks=$value"); fi
  required --topic; topic=$value
  connect
  flowstone topics await "--topic=$topic" "--wait=${wait_seconds}s"
  if [[ ${reader[parse.headers],,} = true || ${reader[ignore.error],,} = true || -n ${reader[null.marker]} ]]; then
    lines_as_json | flowstone produce --format=json "${options[@]}" -- "$topic"
  else
    if [ "${reader[parse.key],,}" = true ]; then options+=("--key-separator=${reader[key.separator]}"); fi
    exec flowstone produce "${options[@]}" -- "$topic"
  fi
}

as_json() { # TEXT: sets `value`
  if [[ -n ${reader[null.marker]} && $1 = "${reader[null.marker]}" ]]; then value=null; return; fi
  value=${1//\\/\\\\} value=${value//\"/\\\"} value=${value//$'\t'/\\t} value="\"$value\""
}

cut_field() { # VARIABLE SEPARATOR: moves its text before the separator into `value`. Fails if it has none and may have none
  local -n text=$1
  if [[ $text != *"${reader[$2]}"* ]]; then
    [ "${reader[ignore.error],,}" = true ] || fail "line $number has no $2"
    return 1
  fi
  value=${text%%"${reader[$2]}"*} text=${text#*"${reader[$2]}"}
}

lines_as_json() {
  local line number=0 rest header headers key
  while IFS= read -r line || [ -n "$line" ]; do
    line=${line%$'\r'} number=$((number + 1)) headers= key=null
    if [ "${reader[parse.headers],,}" = true ] && cut_field line headers.delimiter && [[ -z $value || $value != "${reader[null.marker]}" ]]; then
      rest=$value${reader[headers.separator]}
      while [ -n "$rest" ] && cut_field rest headers.separator; do
        header=$value
        if cut_field header headers.key.separator; then
          as_json "$value"; headers+=",{\"name\":$value,"; as_json "$header"; headers+="\"value\":$value}"
        else
          as_json "$header"; headers+=",{\"name\":$value,\"value\":null}"
        fi
      done
    fi
    if [ "${reader[parse.key],,}" = true ] && cut_field line key.separator; then as_json "$value"; key=$value; fi
    as_json "$line"
    printf '{"key":%s,"value":%s,"headers":[%s]}\n' "$key" "$value" "${headers#,}"
  done
}

kafka-console-consumer() {
  parse topic= include= whitelist= partition= offset= consumer-property= command-property= consumer.config= formatter= property= \
    formatter-property= formatter-config= from-beginning max-messages= timeout-ms= skip-message-on-error key-deserializer= \
    value-deserializer= enable-systest-events isolation-level= group=
  local topic from=end patience=36500d problem
  options+=(--formatter-property=print.value=true)
  while option --property --formatter-property --key-deserializer --value-deserializer; do
    case $value in
      # The records are printed as they are.
      *org.apache.kafka.common.serialization.StringDeserializer) ;;
      *=*) options+=("--formatter-property=$value") ;;
      *) refuse "$value is not supported" ;;
    esac
  done
  if option --formatter && [[ $value != *.DefaultMessageFormatter ]]; then refuse "the formatter $value is not supported"; fi
  if option --include --whitelist; then refuse "--include is not supported: give one --topic"; fi
  ignore --skip-message-on-error
  client_file
  refuse_client_properties interceptor.classes
  if option --group || { [[ " ${names[*]} " != *" --partition "* ]] && client_property group.id; }; then
    options+=("--group=$value")
    if client_property enable.auto.commit && [ "${value,,}" != true ]; then refuse "a group cannot read with enable.auto.commit=false"; fi
  fi
  if client_property auto.offset.reset; then
    [[ $value =~ ^(earliest|latest)$ ]] || refuse "auto.offset.reset=$value is not supported"
    from=$value
  fi
  if option --from-beginning; then from=earliest; fi
  if option --offset; then
    [[ ${value,,} =~ ^(earliest|latest|[0-9]+)$ && " ${names[*]} " = *" --partition "* ]] || refuse "--offset takes earliest, latest or an offset, and needs --partition"
    from=${value,,}
  fi
  pass --partition
  if option --isolation-level || client_property isolation.level; then options+=("--isolation-level=${value,,}"); fi
  if option --max-messages && [ "$value" != -1 ]; then options+=("--count=$value"); fi
  if option --timeout-ms && [[ $value != -* ]]; then patience=${value}ms; options+=("--idle=$patience"); fi
  required --topic; topic=$value
  connect
  if ! problem=$(flowstone topics await "--topic=$topic" "--wait=$patience" 2>&1); then
    [[ $problem = *UNKNOWN_TOPIC_OR_PARTITION* ]] || fail "$problem"
    printf '%s\nProcessed a total of 0 messages\n' "$problem" >&2
    return
  fi
  exec flowstone consume "--from=$from" "${options[@]}" -- "$topic"
}
