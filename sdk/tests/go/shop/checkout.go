package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/gin-gonic/gin"
	"github.com/stripe/stripe-go/v84"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"

	"oncegate"
	"oncegate/oncegorm"
)

func checkout(c *gin.Context) {
	var basket Basket
	if c.BindJSON(&basket) != nil {
		return
	}
	ctx := c.Request.Context()
	id, err := oncegorm.Transaction(ctx, oncegate.CurrentAttempt(ctx).WithCalls(), "checkout", db,
		func(ctx context.Context, tx *gorm.DB) (uint, error) { return placeOrder(ctx, tx, basket) })
	switch {
	case errors.Is(err, ErrDeclined):
		c.JSON(http.StatusPaymentRequired, gin.H{"error": ErrDeclined.Error()})
	case errors.Is(err, ErrSoldOut):
		c.JSON(http.StatusConflict, gin.H{"error": ErrSoldOut.Error()})
	case err != nil:
		_ = c.AbortWithError(http.StatusInternalServerError, err)
	default:
		c.JSON(http.StatusCreated, gin.H{"order": id})
	}
}

func placeOrder(ctx context.Context, tx *gorm.DB, basket Basket) (uint, error) {
	product, err := takeFromStock(tx, basket.Product)
	if err != nil {
		return 0, err
	}
	payment := Payment{Card: basket.Card, Cents: product.Cents}
	id, err := oncegate.CallWith(ctx, "charge", charge, payment, oncegate.ErrorIs(ErrDeclined))
	if err != nil {
		return 0, err
	}
	order := Order{ProductID: product.ID, ChargeID: id}
	err = tx.Create(&order).Error
	return order.ID, err
}

func charge(ctx context.Context, payment Payment, key string) (string, error) {
	params := &stripe.PaymentIntentCreateParams{
		Amount:                stripe.Int64(payment.Cents),
		Currency:              stripe.String("usd"),
		PaymentMethod:         stripe.String(payment.Card),
		PaymentMethodTypes:    stripe.StringSlice([]string{"card"}),
		Confirm:               stripe.Bool(true),
		ErrorOnRequiresAction: stripe.Bool(true), // This shop has no page for 3-D Secure.
	}
	params.SetIdempotencyKey(key)
	intent, err := provider.V1PaymentIntents.Create(ctx, params)

	var refusal *stripe.Error
	switch {
	case errors.As(err, &refusal) && isDecline(refusal):
		return "", ErrDeclined
	case err != nil:
		return "", err
	case intent.Status != stripe.PaymentIntentStatusSucceeded:
		return "", fmt.Errorf("the payment %s is %s", intent.ID, intent.Status)
	}
	return intent.ID, nil
}

// isDecline selects the errors that prove that no money has moved.
func isDecline(err *stripe.Error) bool {
	return err.Type == stripe.ErrorTypeCard ||
		err.Type == stripe.ErrorTypeInvalidRequest && err.HTTPStatusCode == http.StatusBadRequest &&
			err.Code != stripe.ErrorCodeRateLimit
}

func takeFromStock(tx *gorm.DB, id uint) (Product, error) {
	product := Product{ID: id}
	result := tx.Model(&product).Clauses(clause.Returning{}).
		Where("stock > 0").Update("stock", gorm.Expr("stock - 1"))
	if result.Error == nil && result.RowsAffected == 0 {
		return product, ErrSoldOut
	}
	return product, result.Error
}
