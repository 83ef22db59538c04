"""The guide's view for Django REST framework. Import it after Django is configured."""

from unittest.mock import Mock

import stripe
from django.db import connection, models, transaction
from django.urls import path
from oncegate import FinalError
from oncegate.journal import Journal
from rest_framework import generics, serializers
from rest_framework.request import Request
from rest_framework.response import Response

journal = Journal(connection)
charge, ship = Mock(return_value="pi_1"), Mock(**{"delay.return_value.id": "task-1"})


class Order(models.Model):
    reference = models.CharField(max_length=64, unique=True)
    amount = models.DecimalField(max_digits=8, decimal_places=2)

    class Meta:
        app_label = "shop"


class OrderSerializer(serializers.ModelSerializer):
    class Meta:
        model, fields = Order, "__all__"


class Orders(generics.CreateAPIView):
    serializer_class = OrderSerializer

    def create(self, request: Request) -> Response:
        def save(_: object) -> dict[str, object]:
            serializer = self.get_serializer(data=request.data)
            serializer.is_valid(raise_exception=True)
            serializer.save()
            return serializer.data

        def pay(key: str) -> str:
            try:
                return charge(order, key)
            except stripe.CardError as error:
                raise FinalError(error.user_message) from error

        attempt = journal.begin(request)
        order = attempt.transaction("save", save)
        try:
            attempt.call("charge", pay)
        except FinalError as decline:
            attempt.transaction("free", lambda _: Order.objects.filter(id=order["id"]).delete())
            attempt.start_over()
            return Response({"detail": str(decline)}, status=402)
        attempt.call("ship", lambda key: ship.delay(order["id"], key).id)
        return Response(order, status=201)


urlpatterns = [path("orders", transaction.non_atomic_requests(Orders.as_view()))]
