FROM box
COPY --chown=app:app compose.yaml /given
RUN chown app:app /home/app && su app -c 'id -u >~/id' && rm -r /www
USER app
RUN touch ~/own && test "$(stat -c %u /given ~/id ~/own | sort -u) $(cat ~/id)" = "1234 1234" && test ! -e /www
